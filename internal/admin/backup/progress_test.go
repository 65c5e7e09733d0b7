package backup_test

import (
	"bytes"
	"path/filepath"
	"slices"
	"testing"

	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

func TestCopyAndDownloadReportProgress(t *testing.T) {
	t.Parallel()
	src := newPopulatedDir(t)
	var steps []string
	ctx := tier.WithProgress(t.Context(), func(step string) { steps = append(steps, step) })
	_, err := copyOrders(ctx, open(t, t.TempDir()).store(), src.store())
	check(t, err)
	_, err = backup.Unpack(ctx, bytes.NewReader(src.backUp()), filepath.Join(t.TempDir(), "backup"))
	check(t, err)
	for _, want := range []string{
		"shop/orders: copied 2 of 2 records, 100%", // the other five are copied as Parquet files
		"received 0.0 MiB",
		"verifying the archive file",
		"shop/orders: verified 0 of 7 records, 0%",
	} {
		if !slices.Contains(steps, want) {
			t.Errorf("%q is missing from %q", want, steps)
		}
	}
}
