package archivetest_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

// An append whose reply is lost is simply done again: the archive knows it.
func ExampleMemory() {
	ctx := context.Background()
	feed := evtlog.StreamName("cm/feed")
	arch := archivetest.NewMemory()

	arch.SetHook(func(_ context.Context, step archivetest.Step) error {
		if step == archivetest.AfterAppend {
			return errors.New("the reply was lost")
		}
		return nil
	})
	_, err := arch.Append(ctx, feed, evtid.ID{}, archivetest.Records(1, 3))
	fmt.Println(err)

	arch.SetHook(nil)
	w, err := arch.Append(ctx, feed, evtid.ID{}, archivetest.Records(1, 3))
	fmt.Println(w, err)
	// Output:
	// the reply was lost
	// EVT0000000quqe <nil>
}

// A hook lets another client act between two commands of a read.
func ExampleMemoryLive() {
	var live archivetest.MemoryLive
	_ = live.Append(archivetest.Records(1, 3)...)
	live.SetHook(func(_ context.Context, step archivetest.Step) error {
		if step == archivetest.BeforePublished {
			live.Publish(archivetest.ID(2))
			live.TrimThrough(archivetest.ID(2))
		}
		return nil
	})
	page, watermark, err := live.Page(context.Background(), evtid.ID{}, evtid.Max, 10)
	fmt.Println(len(page), watermark == archivetest.ID(2), err)
	fmt.Println(len(live.Records()))
	// Output:
	// 3 true <nil>
	// 1
}
