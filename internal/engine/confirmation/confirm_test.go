package confirmation

import (
	"context"
	"errors"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
)

func TestConfirmNeedsProofToAcceptOrReject(t *testing.T) {
	withFixture(t, func(w *fixture) {
		ctx := w.t.Context()
		errArchiver := errors.New("the disk is full")
		w.AppendsWait = true
		w.ArchiverErr = func() error { return errArchiver }
		w.archive(1, 2, 4)
		if err := w.store.Drop(ctx, stream, archive.Floor{Deleted: id(1)}); err != nil {
			w.t.Fatal(err)
		}
		if err := w.Confirm(ctx, id(1), nil); !errors.As(err, new(*evtlog.UncertainError)) || !errors.Is(err, ErrRemoved) {
			w.t.Errorf("an expired record: %v, want an uncertain outcome", err)
		}
		if err := w.Confirm(ctx, id(2), nil); err != nil {
			w.t.Errorf("an archived record: %v", err)
		}
		if err := w.Confirm(ctx, id(3), nil); !errors.As(err, new(*evtlog.RejectedError)) {
			w.t.Errorf("a lost record: %v, want a rejection", err)
		}
		ended, cancel := context.WithCancel(ctx)
		cancel()
		if err := w.Confirm(ended, id(5), nil); !errors.As(err, new(*evtlog.UncertainError)) || !errors.Is(err, errArchiver) {
			w.t.Errorf("an unarchived record: %v, want an uncertain outcome with the archiver's error", err)
		}
	})
}
