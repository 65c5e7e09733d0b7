//go:build race

package explore

import (
	"fmt"
	"os"
	"testing"
)

// TestMain runs nothing under the race detector: an exploration is one goroutine, and would
// take ten times as long. .ci/run runs these tests without it.
func TestMain(*testing.M) {
	fmt.Println("explore: run these tests without -race")
	os.Exit(0)
}
