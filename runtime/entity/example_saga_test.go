package entity_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// A player who leaves a table joins the lobby. The seek delivers the record again, but the player
// joins only once.
func ExampleEntities_DoFor() {
	ctx := context.Background()
	stream, stop := openTables(ctx)
	defer stop()

	tables, err := entity.Start(ctx, stream, entity.Config[Table, Event]{Apply: (*Table).apply, Types: events})
	if err != nil {
		log.Fatal(err)
	}
	_, err = tables.Do(ctx, "table-1", func(Table) ([]Event, error) { return []Event{Joined{"ada"}, Left{"ada"}}, nil })
	if err != nil {
		log.Fatal(err)
	}

	moveToLobby := events.Handler(func(ctx context.Context, d evtlog.Delivery, e Event) error {
		left, ok := e.(Left)
		if !ok {
			return nil
		}
		_, err := tables.DoFor(ctx, "lobby", d, "join", join(left.Player))
		return err
	})
	group := stream.Group("lobby")
	consumer, err := group.Consume(ctx, moveToLobby, runtime.ConsumerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	if err := consumer.Drain(ctx); err != nil {
		log.Fatal(err)
	}
	if _, err := group.Seek(ctx, evtlog.ID{}); err != nil {
		log.Fatal(err)
	}
	if err := consumer.Drain(ctx); err != nil {
		log.Fatal(err)
	}
	lobby, _, err := tables.State(ctx, "lobby")
	fmt.Println(lobby.Players, err)
	// Output: 1 <nil>
}

// A reservation ends by itself, without any further call to its entity.
func ExampleConfig_deadline() {
	ctx := context.Background()
	stream, stop := openTables(ctx)
	defer stop()

	type (
		Reserved struct{ Until time.Time }
		Released struct{}
		Seat     struct{ ReservedUntil time.Time }
	)
	seats, err := entity.Start(ctx, stream, entity.Config[Seat, Event]{
		Types: evtlog.Types[Event]{"reserved": Reserved{}, "released": Released{}},
		Apply: func(s *Seat, e Event) {
			switch e := e.(type) {
			case Reserved:
				s.ReservedUntil = e.Until
			case Released:
				s.ReservedUntil = time.Time{}
			}
		},
		Deadline:   func(s Seat) time.Time { return s.ReservedUntil },
		OnDeadline: func(Seat, time.Time) []Event { return []Event{Released{}} },
	})
	if err != nil {
		log.Fatal(err)
	}
	until := time.Now().Add(20 * time.Millisecond)
	result, err := seats.Do(ctx, "seat-1", func(Seat) ([]Event, error) { return []Event{Reserved{until}}, nil })
	if err != nil {
		log.Fatal(err)
	}
	for record, err := range stream.Key("seat-1").Follow(ctx, result.ID) {
		name, _ := record.Get("type")
		fmt.Println(name, err)
		break
	}
	// Output: released <nil>
}
