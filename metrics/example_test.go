package metrics_test

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/metrics"
)

func ExampleNewArchive() {
	registry := prometheus.NewRegistry()
	// replica.Node has a Status method of this shape.
	registry.MustRegister(metrics.NewArchive(func() archive.NodeStatus { return archive.NodeStatus{State: "Leader", Term: 3} }))
	families, err := registry.Gather()
	fmt.Println(len(families) > 0, err)
	// Output: true <nil>
}
