// Command worker is a worker process of the chaos test's transfers. The test builds and starts it.
package main

import (
	"fmt"
	"os"

	"github.com/evtlog/evtlog/integration/chaos/internal/transfers"
)

func main() {
	fmt.Fprintln(os.Stderr, transfers.RunWorker())
	os.Exit(1)
}
