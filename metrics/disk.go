package metrics

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/evtlog/evtlog/internal/storage/diskspace"
)

// NewDisk returns a Prometheus collector for the size and free space of the file system that
// contains dir, for example the data directory passed to embedded.Start. name becomes the value of
// the "disk" label, and must be unique within a registry.
//
// If the disk does not respond, the collector reports the last known values. It reports nothing on
// systems other than Linux, macOS and Windows.
func NewDisk(name, dir string) prometheus.Collector {
	labels := prometheus.Labels{"disk": name}
	return &diskCollector{
		dir:  dir,
		free: prometheus.NewDesc("evtlog_disk_free_bytes", "Space available on the file system.", nil, labels),
		size: prometheus.NewDesc("evtlog_disk_size_bytes", "Total size of the file system.", nil, labels),
	}
}

type diskCollector struct {
	dir        string
	free, size *prometheus.Desc
	reads      backgroundReader
	last       atomic.Pointer[diskspace.Space]
}

// Describe implements prometheus.Collector.
func (c *diskCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- c.free
	ch <- c.size
}

// Collect implements prometheus.Collector.
func (c *diskCollector) Collect(ch chan<- prometheus.Metric) {
	awaitBriefly(c.reads.start(c.read))
	if space := c.last.Load(); space != nil {
		ch <- prometheus.MustNewConstMetric(c.free, gauge, float64(space.Free))
		ch <- prometheus.MustNewConstMetric(c.size, gauge, float64(space.Size))
	}
}

func (c *diskCollector) read() bool {
	space, err := diskspace.Of(c.dir)
	if err != nil {
		return false
	}
	c.last.Store(&space)
	return true
}
