package publisher_test

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/publisher"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/supervise"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// inDoubt runs one append whose reply is swallowed, does meanwhile to the stream
// what the test wants while the publisher cannot connect, and returns the
// verdict.
func inDoubt(t *testing.T, arch archive.Archive, meanwhile func(t *testing.T, server *redistest.Server, b *bench)) (*bench, evtid.ID, error) {
	t.Helper()
	server := redistest.Start(t)
	proxy := faultproxy.Start(t, server.Addr)
	b := start(t, proxy.URL(), publisher.Config{}, arch)
	appendAll(t, b, 3)
	direct := &bench{Publisher: b.Publisher, log: client(t, server.URL()).Log(feedStream(t))}
	proxy.Swallow(0, 1)
	verdict := make(chan error, 1)
	var id evtid.ID
	go func() {
		var err error
		id, err = b.Append(wait.Context(t), evtlog.F("k", "in doubt"))
		verdict <- err
	}()
	wait.For(t, "the reply was swallowed", func() bool { return proxy.Swallowing() == 0 })
	proxy.Refuse(true)
	wait.For(t, "the connection was given up", func() bool { return b.Stats().Unresolved == 1 })
	meanwhile(t, server, direct)
	proxy.Refuse(false)
	err := <-verdict
	return direct, id, err
}

// archiveAll archives the whole live stream.
func archiveAll(t *testing.T, arch archive.Archive, b *bench) []evtlog.Record {
	t.Helper()
	records := stored(t, b.log)
	name := evtlog.StreamName("cm/feed")
	if _, err := arch.Append(wait.Context(t), name, evtid.ID{}, records); err != nil {
		t.Fatal(err)
	}
	return records
}

func TestARecordThatWasArchivedMeanwhileIsCommitted(t *testing.T) {
	t.Parallel()
	arch := archivetest.NewMemory()
	var records []evtlog.Record
	_, id, err := inDoubt(t, arch, func(t *testing.T, server *redistest.Server, b *bench) {
		records = archiveAll(t, arch, b)
		server.Do("XTRIM", feedStream(t).Key(), "MAXLEN", "=", "0")
	})
	if err != nil || len(records) != 4 || records[3].ID != id {
		t.Errorf("got %s, %v; archived %#v", id, err, records)
	}
}

// The top stays above it, so no command can bring it back: it gets a new id.
func TestARecordThatIsNowhereIsWrittenAgain(t *testing.T) {
	t.Parallel()
	var lost evtid.ID
	b, id, err := inDoubt(t, archivetest.NewMemory(), func(t *testing.T, server *redistest.Server, b *bench) {
		lost = stored(t, b.log)[3].ID
		server.Do("XDEL", feedStream(t).Key(), lost.Entry())
	})
	if err != nil || !lost.Less(id) {
		t.Errorf("the record of the lost id %s: %s, %v", lost, id, err)
	}
	if got := stored(t, b.log); len(got) != 4 || got[3].ID != id {
		t.Errorf("the stream holds %#v", got)
	}
}

func TestATrimmedRecordWithoutArchiveStaysUncertain(t *testing.T) {
	t.Parallel()
	b, _, err := inDoubt(t, nil, func(t *testing.T, server *redistest.Server, _ *bench) {
		server.Do("XTRIM", feedStream(t).Key(), "MAXLEN", "=", "0")
	})
	var doubt *evtlog.UncertainError
	if !errors.As(err, &doubt) {
		t.Errorf("trimmed meanwhile: %v", err)
	}
	appendAll(t, b, 1)
}

func TestAnotherRecordHasTheID(t *testing.T) {
	t.Parallel()
	for name, arch := range map[string]archive.Archive{"live": nil, "archived": archivetest.NewMemory()} {
		t.Run(name, func(t *testing.T) {
			var taken evtid.ID
			b, id, err := inDoubt(t, arch, func(t *testing.T, server *redistest.Server, b *bench) {
				records := stored(t, b.log)
				taken = records[3].ID
				server.Do("DEL", feedStream(t).Key())
				for _, r := range records[:3] {
					server.Do("XADD", feedStream(t).Key(), r.ID.Entry(), "id", r.ID.String(), "n", "0")
				}
				server.Do("XADD", feedStream(t).Key(), taken.Entry(), "id", taken.String(), "k", "of another")
				if arch != nil {
					archiveAll(t, arch, b)
					server.Do("XTRIM", feedStream(t).Key(), "MAXLEN", "=", "0")
				}
			})
			if err != nil || !taken.Less(id) {
				t.Errorf("%s, %v; another record has %s", id, err, taken)
			}
			appendAll(t, b, 1)
		})
	}
}

// The stream is deleted before anything else was appended: whether an id is in the
// log, the archive tells.
func TestResolveOfAnArchivedIDWithoutAStream(t *testing.T) {
	t.Parallel()
	arch := archivetest.NewMemory()
	server := redistest.Start(t)
	b := benchOn(t, client(t, server.URL()), publisher.Config{}, arch)
	b.run(t, b.Spec())
	ids := appendAll(t, b, 2)
	archiveAll(t, arch, b)
	server.Do("DEL", feedStream(t).Key())
	if err := b.Resolve(wait.Context(t), ids[1]); err != nil {
		t.Errorf("resolve of an archived record: %v", err)
	}
	if err := b.Resolve(wait.Context(t), ids[0].Prev()); !errors.As(err, new(*evtlog.RejectedError)) {
		t.Errorf("resolve of an id that the archive has passed: %v", err)
	}
	if err := b.Resolve(wait.Context(t), ids[1].Next()); !errors.As(err, new(*evtlog.UncertainError)) {
		t.Errorf("resolve of an id that may still come: %v", err)
	}
}

// A new writer starts above what is only in the archive, whatever the clock says.
func TestTheFirstIDIsAboveTheArchive(t *testing.T) {
	t.Parallel()
	arch := archivetest.NewMemory()
	server := redistest.Start(t)
	later, err := evtid.Make(time.Now().Add(30*time.Second).UnixMilli(), 9, 0)
	if err != nil {
		t.Fatal(err)
	}
	name := evtlog.StreamName("cm/feed")
	if _, err := arch.Append(wait.Context(t), name, evtid.ID{}, []evtlog.Record{{ID: later}}); err != nil {
		t.Fatal(err)
	}
	b := benchOn(t, client(t, server.URL()), publisher.Config{}, arch)
	b.run(t, b.Spec())
	if id := appendAll(t, b, 1)[0]; !later.Less(id) {
		t.Errorf("%s is not above the archived %s", id, later)
	}
}

// While the archive does not reply, appends continue, also in a process that starts
// meanwhile. A record is uncertain only if it can be nowhere else than in the archive.
func TestTheArchiveIsAway(t *testing.T) {
	t.Parallel()
	arch := archivetest.NewMemory()
	down := func(context.Context, archivetest.Step) error { return errors.New("archive is down") }
	b, _, err := inDoubt(t, arch, func(t *testing.T, server *redistest.Server, b *bench) {
		archiveAll(t, arch, b)
		server.Do("XTRIM", feedStream(t).Key(), "MAXLEN", "=", "0")
		arch.SetHook(down)
	})
	var uncertain *evtlog.UncertainError
	if !errors.As(err, &uncertain) {
		t.Fatalf("a trimmed record in doubt: %v", err)
	}
	appendAll(t, b, 1)
	late := publisher.New(publisher.Config{}, b.log, arch)
	system := supervise.NewSystem(supervise.Config{})
	if err := system.Start(wait.Context(t), late.Spec()); err != nil {
		t.Errorf("start without the archive: %v", err)
	}
	if _, err := late.Append(wait.Context(t), evtlog.F("k", "v")); err != nil {
		t.Errorf("append without the archive: %v", err)
	}
	arch.SetHook(nil)
	wait.For(t, "a reply of Redis within the short timeout", func() bool {
		err = b.Resolve(wait.Context(t), uncertain.ID)
		return !errors.Is(err, os.ErrDeadlineExceeded)
	})
	if err != nil {
		t.Errorf("resolve once the archive is back: %v", err)
	}
	if err := system.Stop(wait.Context(t)); err != nil {
		t.Error(err)
	}
}
