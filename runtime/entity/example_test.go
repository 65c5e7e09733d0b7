package entity_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

// The events of a table, and its state.
type (
	Event  any
	Joined struct{ Player string }
	Left   struct{ Player string }

	Table struct{ Players int }
)

var events = evtlog.Types[Event]{"joined": Joined{}, "left": Left{}}

func (t *Table) apply(e Event) {
	switch e.(type) {
	case Joined:
		t.Players++
	case Left:
		t.Players--
	}
}

// join returns a command that seats the player, unless the table is full.
func join(player string) func(Table) ([]Event, error) {
	return func(t Table) ([]Event, error) {
		if t.Players == 2 {
			return nil, errors.New("the table is full")
		}
		return []Event{Joined{player}}, nil
	}
}

// openTables opens a stream in a temporary directory.
func openTables(ctx context.Context) (stream *runtime.Stream, stop func()) {
	dir, err := os.MkdirTemp("", "tables")
	if err != nil {
		log.Fatal(err)
	}
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		log.Fatal(err)
	}
	stream, err = rt.Open(ctx, runtime.StreamConfig{Name: "game/tables"})
	if err != nil {
		log.Fatal(err)
	}
	return stream, func() {
		rt.Stop(ctx)
		os.RemoveAll(dir)
	}
}

func Example() {
	ctx := context.Background()
	stream, stop := openTables(ctx)
	defer stop()

	tables, err := entity.Start(ctx, stream, entity.Config[Table, Event]{Apply: (*Table).apply, Types: events})
	if err != nil {
		log.Fatal(err)
	}
	for _, player := range []string{"ada", "bob", "eve"} {
		result, err := tables.Do(ctx, "table-1", join(player))
		fmt.Println(result.Events, err)
	}
	table, _, err := tables.State(ctx, "table-1")
	fmt.Println(table.Players, err)
	// Output:
	// [{ada}] <nil>
	// [{bob}] <nil>
	// [] the table is full
	// 2 <nil>
}

// Bob's client misses the reply and retries its request. Although the table is full by then, the
// retry succeeds as a duplicate.
func ExampleEntities_DoOnce() {
	ctx := context.Background()
	stream, stop := openTables(ctx)
	defer stop()

	tables, err := entity.Start(ctx, stream, entity.Config[Table, Event]{Apply: (*Table).apply, Types: events})
	if err != nil {
		log.Fatal(err)
	}
	for _, player := range []string{"ada", "bob", "bob"} {
		result, err := tables.DoOnce(ctx, "table-1", "request-of-"+player, join(player))
		fmt.Println(result.Events, result.Duplicate, result.State().Players, err)
	}
	// Output:
	// [{ada}] false 1 <nil>
	// [{bob}] false 2 <nil>
	// [{bob}] true 2 <nil>
}
