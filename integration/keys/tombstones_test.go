package keys_test

import (
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestARetryOfAnErasedAppendIsRefusedByANewRedis(t *testing.T) {
	t.Parallel()
	ctx, source := wait.Context(t), backup.Store{Archive: archivetest.NewMemory(), Bucket: t.TempDir()}
	send := func(store backup.Store) (erase func(), err error) {
		tiered, err := store.Tiered()
		check(t, err)
		s := open(t, redistest.Start(t).URL(), archivedIn(tiered))
		_, _, err = s.Key("ada").AppendAtomic(ctx, evtlog.Precondition{IdempotencyKey: "request"}, event)
		return func() {
			_, err := s.Erase(ctx, "ada")
			check(t, err)
			check(t, s.Close(ctx))
		}, err
	}
	erase, err := send(source)
	check(t, err)
	erase()

	copied := backup.Store{Archive: archivetest.NewMemory(), Bucket: t.TempDir()}
	plan, err := backup.Plan(ctx, copied, source, name)
	check(t, err)
	_, _, err = plan.Run(ctx)
	check(t, err)
	_, err = send(copied)
	wantError(t, err, evtlog.ErrNotArchived)

	restored := backup.Store{Archive: archivetest.NewMemory(), Bucket: source.Bucket}
	tiered, err := history.New(restored.Archive, history.Config{Bucket: restored.Bucket})
	check(t, err)
	_, err = tiered.Restore(ctx, name)
	check(t, err)
	_, err = send(restored)
	wantError(t, err, evtlog.ErrNotArchived)
}
