package metrics

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/evtlog/evtlog/internal/storage/diskspace"
)

// NewDisk returns a collector of the free space on the disk of dir, such as that of embedded.Start. name is the
// label "disk", which differs for each directory of a program. It collects nothing on other systems than
// Linux and macOS. If the disk does not reply, a scrape has the last values.
func NewDisk(name, dir string) prometheus.Collector {
	labels := prometheus.Labels{"disk": name}
	return &diskCollector{
		dir:  dir,
		free: prometheus.NewDesc("evtlog_disk_free_bytes", "Bytes that may still be written to the disk.", nil, labels),
		size: prometheus.NewDesc("evtlog_disk_size_bytes", "Size of the disk.", nil, labels),
	}
}

type diskCollector struct {
	dir        string
	free, size *prometheus.Desc
	reads      background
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
