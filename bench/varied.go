package main

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// The archive compresses, so its rows need records that differ from each other.

// variety is how many records differ. A commit holds far fewer, so compression sees no repeat.
const variety = 1 << 15

var (
	// varied returns the fields of record n. They have the size of [fields], and name one of 1,000 games.
	varied = gameEvents("game")
	// variedKeyed is varied with the game as the key.
	variedKeyed = gameEvents(evtlog.KeyField)
)

func gameEvents(gameField string) func(n int) []evtlog.Field {
	all := sync.OnceValue(func() (all [][]evtlog.Field) {
		r := seeded(0)
		for range variety {
			payload := fmt.Sprintf(`{"player":%d,"x":%d,"y":%d,"hp":%d}`, 10_000+r.IntN(90_000), 100+r.IntN(900), 100+r.IntN(900), 10+r.IntN(90))
			all = append(all, []evtlog.Field{
				evtlog.F("event", oneOf(r, "scored", "joined", "missed", "passed", "traded")), evtlog.F(gameField, uuid(seeded(r.IntN(1000)))), evtlog.F("payload", payload),
			})
		}
		return all
	})
	return func(n int) []evtlog.Field { return all()[n%variety] }
}

// orderJSON returns event n of a shop with 100,000 customers and 500 products.
func orderJSON(n int) string {
	r := seeded(n)
	items, total := make([]string, 1+r.IntN(4)), 0
	for i := range items {
		product, quantity := seeded(r.IntN(500)), 1+r.IntN(3)
		price := 99 + 100*product.IntN(200)
		total += price * quantity
		items[i] = fmt.Sprintf(`{"sku":"SKU-%05d","name":"%s %s","quantity":%d,"unit_price":%d}`, product.IntN(100_000),
			oneOf(product, "Wool", "Cotton", "Leather", "Linen", "Waterproof"), oneOf(product, "jacket", "scarf", "backpack", "gloves", "trousers", "cap"), quantity, price)
	}
	return fmt.Sprintf(`{"specversion":"1.0","id":%q,"type":"com.example.order.%s","source":"/shop/checkout","time":%q,"data":{"order":%d,`+
		`"customer":{"id":%d,"country":%q,"returning":%t},"items":[%s],"total":%d,"currency":"EUR","payment":{"method":%q},"shipping":{"service":%q,"postcode":"%05d"}}}`,
		uuid(r), oneOf(r, "placed", "paid", "shipped", "delivered"), time.UnixMilli(evtid.EpochMillis+int64(40*n+r.IntN(40))).UTC().Format(time.RFC3339Nano), 1_000_000+n/4-r.IntN(5000),
		r.IntN(100_000), oneOf(r, "DE", "FR", "IT", "ES", "NL"), r.IntN(3) > 0, strings.Join(items, ","), total, oneOf(r, "card", "invoice", "wallet"), oneOf(r, "standard", "express"), r.IntN(100_000))
}

func seeded(n int) *rand.Rand { return rand.New(rand.NewPCG(uint64(n), 1)) }

func oneOf(r *rand.Rand, words ...string) string { return words[r.IntN(len(words))] }

func uuid(r *rand.Rand) string {
	return fmt.Sprintf("%08x-%04x-4%03x-9%03x-%012x", r.Uint32(), r.IntN(1<<16), r.IntN(1<<12), r.IntN(1<<12), r.Uint64()>>16)
}
