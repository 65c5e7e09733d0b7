// Package metrics provides Prometheus collectors for a runtime ([New]), an archive node
// ([NewArchive]) and a disk ([NewDisk]). It registers nothing globally, so register the collectors
// that you need with your own registry.
//
// Metric names begin with "evtlog_", and values are in base units such as seconds and bytes. To
// keep cardinality bounded, no label contains a record ID or a record key.
package metrics
