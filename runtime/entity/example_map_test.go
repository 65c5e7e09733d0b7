package entity_test

import (
	"fmt"

	"github.com/evtlog/evtlog/runtime/entity"
)

// Only the declaration differs from that of a built-in map.
func ExampleMap() {
	type Unit struct{ X, Y int }
	type World struct{ Units entity.Map[string, Unit] }

	world := World{Units: entity.Map[string, Unit]{}}
	world.Units["scout"] = Unit{X: 3, Y: 4}
	fmt.Println(len(world.Units), world.Units["scout"])
	// Output: 1 {3 4}
}
