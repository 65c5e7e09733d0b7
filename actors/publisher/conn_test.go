package publisher

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/streamtest"
)

// This is the conformance suite of conn. Records are numbered as by archivetest.ID, and each case starts with a stream
// that contains record 1 without a key, and record 2 with the key "a".

// connAppend is an append and its expected reply.
type connAppend struct {
	id int
	// records is zero for a plain append.
	records             int
	key, idempotencyKey string
	// ifLast is zero for no condition.
	ifLast int
	want   string
}

var connCases = map[string][]connAppend{
	"IDs must increase": {
		{id: 4, want: "WRITTEN"},
		{id: 4, want: "overtaken"},
		{id: 3, records: 3, idempotencyKey: "k", want: "overtaken"},
		{id: 6, records: 1, idempotencyKey: "k", want: "WRITTEN"},
	},
	"one of two equal conditions wins": {
		{id: 3, records: 2, key: "a", ifLast: 2, want: "WRITTEN"},
		{id: 5, records: 1, key: "a", ifLast: 2, want: "CONFLICT 4"},
		{id: 6, records: 1, key: "a", ifLast: 4, want: "WRITTEN"},
	},
	"a plain append changes the last ID of its key only": {
		{id: 3, key: "b", want: "WRITTEN"},
		{id: 4, records: 1, key: "a", ifLast: 2, want: "WRITTEN"},
		{id: 5, key: "a", want: "WRITTEN"},
		{id: 6, records: 1, key: "a", ifLast: 4, want: "CONFLICT 5"},
	},
	"a condition without a key covers all keys": {
		{id: 3, records: 1, ifLast: 2, want: "WRITTEN"},
		{id: 4, key: "b", want: "WRITTEN"},
		{id: 5, records: 1, ifLast: 3, want: "CONFLICT 4"},
	},
	"an idempotency key is checked before the condition": {
		{id: 3, records: 1, key: "a", idempotencyKey: "k", ifLast: 2, want: "WRITTEN"},
		{id: 4, records: 1, key: "a", idempotencyKey: "k", ifLast: 2, want: "DUPLICATE 3"},
		{id: 5, records: 2, key: "a", idempotencyKey: "k", want: "MISMATCH 3"},
		{id: 7, records: 1, key: "b", idempotencyKey: "k", want: "WRITTEN"},
	},
	"a conflict does not use up the idempotency key": {
		{id: 3, records: 1, key: "a", idempotencyKey: "k", ifLast: 1, want: "CONFLICT 2"},
		{id: 4, records: 1, key: "a", idempotencyKey: "k", ifLast: 2, want: "WRITTEN"},
	},
}

func TestRedisFirstConforms(t *testing.T) {
	server := redistest.Start(t)
	checkConn(t, func(t *testing.T) dialer {
		server.Do("FLUSHALL")
		return dialLog(streamtest.Committed(t, server).Redis)
	})
}

func TestArchiveFirstConforms(t *testing.T) {
	checkConn(t, func(t *testing.T) dialer {
		_, cfg := streamtest.ArchiveFirst(t, archivetest.NewMemory(), func(context.Context) error { return nil })
		return dialArchiveFirst(cfg)
	})
}

// checkConn runs each case with a flush for each append, and with one flush for all.
func checkConn(t *testing.T, newStream func(*testing.T) dialer) {
	for name, appends := range connCases {
		for _, size := range []int{1, len(appends)} {
			t.Run(fmt.Sprintf("%s/%d per flush", name, size), func(t *testing.T) {
				c, err := newStream(t)(t.Context())
				failOn(t, err)
				defer c.Close()
				_, err = c.Lookup() // a writer does this after it connects
				failOn(t, err)
				checkFlush(t, c, []connAppend{{id: 1, want: "WRITTEN"}, {id: 2, key: "a", want: "WRITTEN"}})
				for flush := range slices.Chunk(appends, size) {
					checkFlush(t, c, flush)
				}
				failOn(t, c.Probe())
			})
		}
	}
}

func checkFlush(t *testing.T, c conn, appends []connAppend) {
	c.Publish([]byte("{}"))
	c.Time()
	for _, a := range appends {
		if request := a.request(); a.records == 0 {
			c.Append(request.Records[0].ID, request.Records[0].Fields)
		} else {
			c.AppendAtomic(request, redislog.Verification{}, evtid.ID{})
		}
	}
	failOn(t, c.Flush())
	_, err := c.ReceiveInt()
	failOn(t, err)
	_, err = c.ReceiveTime()
	failOn(t, err)
	for _, a := range appends {
		if got := a.receive(c); got != a.want {
			t.Errorf("append %+v: got %s", a, got)
		}
	}
	for _, a := range appends {
		a.checkStored(t, c)
	}
}

func (a connAppend) request() *redislog.AtomicRequest {
	request := &redislog.AtomicRequest{Key: a.key, Window: time.Hour}
	for i := range max(a.records, 1) {
		fields := []evtlog.Field{evtlog.F("n", "1")}
		if a.key != "" {
			fields = append(fields, evtlog.F(evtlog.KeyField, a.key))
		}
		request.Records = append(request.Records, evtlog.Record{ID: archivetest.ID(a.id + i), Fields: fields})
	}
	if a.ifLast != 0 {
		request.IfLast = new(archivetest.ID(a.ifLast))
	}
	if a.idempotencyKey != "" {
		request.IdempotencyKey = a.idempotencyKey
		addIdempotencyTag(request)
	}
	return request
}

func (a connAppend) receive(c conn) string {
	var err error
	reply := redislog.AtomicReply{Outcome: redislog.Written}
	if a.records == 0 {
		err = c.ReceiveAppend(archivetest.ID(a.id))
	} else {
		reply, err = c.ReceiveAtomic(a.request())
	}
	if errors.Is(err, evtlog.ErrNonMonotonic) {
		return "overtaken"
	}
	if err != nil {
		return err.Error()
	}
	for n := 1; n < a.id; n++ {
		if reply.ID == archivetest.ID(n) {
			return fmt.Sprint(reply.Outcome, " ", n)
		}
	}
	return string(reply.Outcome)
}

// checkStored verifies that Redis contains the append's last record exactly if the append was written.
func (a connAppend) checkStored(t *testing.T, c conn) {
	if a.want == "overtaken" && a.records == 0 { // an equal record has its ID
		return
	}
	records := a.request().Records
	last := records[len(records)-1]
	lookup, err := c.Lookup(last.ID)
	failOn(t, err)
	if isStored := slices.Equal(lookup.Found[0].Fields, last.Fields); isStored != strings.HasPrefix(a.want, "WRITTEN") {
		t.Errorf("append %+v: Redis contains %v", a, lookup.Found[0])
	}
}

func failOn(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
