package streamconsumer

import (
	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// fetchBytes is the target size of one read.
const fetchBytes = 2 << 20

// sizeEstimate converts the size of a read into a number of records, because Redis limits a read only by count.
// The zero value assumes small records.
type sizeEstimate struct{ recordBytes int }

// observe takes the average size of the records of a read as the new estimate.
func (e *sizeEstimate) observe(records []redislog.Entry) {
	if len(records) > 0 {
		e.recordBytes = sizeOfRecords(records) / len(records)
	}
}

// limit lowers count to the number of records that are expected to fit into a read of that many bytes.
func (e *sizeEstimate) limit(count, bytes int) int {
	fitting := bytes / max(e.recordBytes, 1)
	return min(count, max(fitting, 1))
}

func sizeOfRecords(records []redislog.Entry) (bytes int) {
	for i := range records {
		bytes += evtlog.Size(records[i].Fields)
	}
	return bytes
}

// fetchSize returns how many records the next read asks for.
func (m *member) fetchSize() int {
	return m.sizes.limit(m.cfg.batchSize(), min(fetchBytes, m.memory.EqualShare()))
}

// sampleRecordSize gives the first read an estimate, from the newest record of the stream.
func (m *member) sampleRecordSize() error {
	newest, err := m.ports.log.PageBefore(m.ctx, evtid.ID{}, evtid.Max, 1)
	if err != nil {
		return err
	}
	if len(newest) > 0 {
		m.sizes.observe([]redislog.Entry{{Record: newest[0]}})
	}
	return nil
}
