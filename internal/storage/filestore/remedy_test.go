package filestore

import (
	"errors"
	"testing"
)

func TestWithRemedyReplacesTheGeneralAdvice(t *testing.T) {
	t.Parallel()
	damage := &CorruptError{Path: "archive.db", Reason: badChecksum}
	err := WithRemedy(damage, "replace the node")
	const want = "archive is corrupt: archive.db: checksum mismatch; replace the node"
	if err.Error() != want || !errors.Is(err, damage) {
		t.Errorf("got %q, want %q wrapping the damage", err, want)
	}
}
