package entity_test

import (
	"context"
	"fmt"
	"log"

	"github.com/evtlog/evtlog/runtime/entity"
)

// Each table knows only its own players. The view answers a question about all tables.
func ExampleNewView() {
	ctx := context.Background()
	stream, stop := openTables(ctx)
	defer stop()

	tables, err := entity.Start(ctx, stream, entity.Config[Table, Event]{Apply: (*Table).apply, Types: events})
	if err != nil {
		log.Fatal(err)
	}
	arrivals := entity.NewView(tables, func(lines *[]string, table string, e Event) {
		if joined, ok := e.(Joined); ok {
			*lines = append(*lines, joined.Player+" joined "+table)
		}
	})

	if _, err := tables.Do(ctx, "table-1", join("ada")); err != nil {
		log.Fatal(err)
	}
	if _, err := tables.Do(ctx, "table-2", join("bob")); err != nil {
		log.Fatal(err)
	}
	if err := arrivals.Read(ctx, func(lines []string) { fmt.Printf("%q\n", lines) }); err != nil {
		log.Fatal(err)
	}
	// Output: ["ada joined table-1" "bob joined table-2"]
}
