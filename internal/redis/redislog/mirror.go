package redislog

import (
	"cmp"
	"strconv"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// LocalServer is a Redis that runs in this process. *memredis.Server implements and documents it.
type LocalServer interface {
	Atomically(script func(call func(words ...string) (any, error)) error) error
}

// localCall runs one command inside [LocalServer.Atomically].
type localCall = func(words ...string) (any, error)

// Mirror adds records that are already archived to a stream in the in-process Redis (see package archivefirst). It
// calls the server directly, without a connection or Lua. No other client can reach that server, so the epoch check
// needs neither the replication ID nor the marker group.
type Mirror struct {
	server LocalServer
	stream evtlog.StreamName

	streamKey, epochKey, watermarkKey, committedKey string
}

// Mirror returns the handle for adding archived records. server must be the Redis to which the Log connects.
func (l *Log) Mirror(server LocalServer) *Mirror {
	s := l.stream
	return &Mirror{server: server, stream: s, streamKey: s.Key(), epochKey: EpochKey(s), watermarkKey: s.Archived(), committedKey: CommittedKey(s)}
}

// Read returns the stream's state, and those idempotency keys with the given hashes that have been used. The state
// contains only the phase, the epoch, Published, KeysMissing, Tombstones and the idempotency window. Read returns
// [evtlog.ErrRecovering] unless the stream is ready.
func (m *Mirror) Read(hashes []string) (state State, used map[string]FirstAppend, err error) {
	used = make(map[string]FirstAppend, len(hashes))
	err = m.server.Atomically(func(call localCall) (err error) {
		state, err = m.readyState(call)
		if err != nil {
			return err
		}
		for _, hash := range hashes {
			value, err := call("GET", IdempotencyKey(m.stream, hash))
			if text, isUsed := value.(string); isUsed {
				used[hash], err = parseFirstAppend(text)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	return state, used, err
}

func (m *Mirror) readyState(call localCall) (s State, err error) {
	reply, err := call("HMGET", m.epochKey, "epoch", "server", "phase", "keys_missing", "window", "tombstones")
	if err != nil {
		return s, err
	}
	var server, keysMissing, window, tombstones string
	if err := scan(reply, &s.Epoch, &server, (*string)(&s.Phase), &keysMissing, &window, &tombstones); err != nil {
		return s, err
	}
	if s.Epoch == "" || server == "" || !s.Ready() {
		return s, evtlog.ErrRecovering
	}
	published, err := call("GET", m.watermarkKey)
	if err != nil {
		return s, err
	}
	s.Settings.Window = time.Duration(number(window))
	s.Published = publishedOf(published)
	s.Tombstones, err = idAtOrBelow(cmp.Or(tombstones, "0-0"))
	if err != nil {
		return s, err
	}
	s.KeysMissing, err = idAtOrBelow(cmp.Or(keysMissing, "0-0"))
	return s, err
}

// Add atomically adds records, stores the idempotency keys of the given appends, and publishes the ID of the last record
// as the watermark. It returns [evtlog.ErrRecovering] if the epoch or the published watermark has changed since the state
// in. After any error, the stream needs recovery. Add calls reveal as part of the same atomic step.
func (m *Mirror) Add(in State, records []evtlog.Record, idempotent []*AtomicRequest, reveal func()) error {
	return m.server.Atomically(func(call localCall) error {
		reveal()
		now, err := m.readyState(call)
		if err != nil {
			return err
		}
		if !now.Continues(in) || now.Published != in.Published {
			return evtlog.ErrRecovering
		}
		// The idempotency keys come first, because recovery restores them only if records are missing.
		for _, a := range idempotent {
			window := strconv.FormatInt(millis(a.Window), 10)
			if _, err := call("SET", IdempotencyKey(m.stream, a.Tag.Hash), a.FirstAppend().String(), "PX", window); err != nil {
				return err
			}
		}
		if err := m.addRecords(call, records); err != nil {
			return err
		}
		return m.publish(call, records[len(records)-1].ID)
	})
}

func (m *Mirror) addRecords(call localCall, records []evtlog.Record) error {
	words := make([]string, 0, 16)
	for _, r := range records {
		words = append(words[:0], "XADD", m.streamKey, r.ID.Entry(), evtlog.IDField, r.ID.String())
		for _, f := range r.Fields {
			words = append(words, f.Name, f.Value)
		}
		if _, err := call(words...); err != nil {
			return err
		}
	}
	return nil
}

// publish makes the same changes as publish_watermark.lua.
func (m *Mirror) publish(call localCall, watermark evtid.ID) error {
	if _, err := call("SET", m.watermarkKey, textOf(watermark)); err != nil {
		return err
	}
	_, err := call("XADD", m.committedKey, "MAXLEN", "1", watermark.Entry(), "w", "")
	return err
}
