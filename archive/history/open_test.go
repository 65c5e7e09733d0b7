package history

import (
	"errors"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/s3test"
	"github.com/evtlog/evtlog/runtime"
)

func TestOpenNeedsTheBucketThatHasTheOlderRecords(t *testing.T) {
	s := newSystem(t)
	s.coldKeys()
	other := &world{t: t, ctx: s.ctx, Archive: must(New(archivetest.NewMemory(), Config{Bucket: t.TempDir()}))}
	other.add(1, 170)
	check(other.Tend(s.ctx, stream))
	empty := must(New(s.local, Config{Bucket: t.TempDir()}))
	for text, a := range map[string]archive.Archive{
		"the archive has none now": s.local,
		"does not have them":       empty,
		"another archive's":        must(New(s.local, Config{Bucket: other.cfg.Bucket})),
	} {
		_, err := s.rt.Open(s.ctx, runtime.StreamConfig{Name: stream, Archive: a})
		if !errors.Is(err, evtlog.ErrUnreachable) || !strings.Contains(err.Error(), text) {
			t.Errorf("Open returns %v, want %q", err, text)
		}
		check(must(s.rt.Open(s.ctx, runtime.StreamConfig{Name: stream, Archive: a, ReadOnly: true})).Close(s.ctx))
	}

	s.s3.Fail(s3test.Away)
	s.openStream()
	s.append(1)
	check(s.orders.Close(s.ctx))

	must(empty.Restore(s.ctx, stream)) // the operator gives the records up
	must(s.process().Open(s.ctx, runtime.StreamConfig{Name: stream, Archive: empty}))
}
