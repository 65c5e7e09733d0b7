package httpclient

import (
	"testing"

	"github.com/evtlog/evtlog/evtid"
)

func TestReceiptsMatchGeneratedIDs(t *testing.T) {
	t.Parallel()
	var minter evtid.Minter
	ids := make([]evtid.ID, evtid.MaxSeq+10) // they carry over into the next millisecond
	for i := range ids {
		ids[i], _ = minter.Mint(evtid.EpochMillis+1000, 7)
	}
	for i, r := range receiptsThrough(minter.Last(), len(ids)) {
		if r.ID != ids[i] {
			t.Fatalf("receipt %d is %s, want %s", i, r.ID, ids[i])
		}
	}
}
