package replica

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/evtlog/evtlog/archive"
)

// A damaged length in raft.db points beyond the mapped file. Reading there must not end the process.
func TestDamagedLengthOfAVote(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), raftFile)
	stable, err := openStable(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(stable.SetUint64([]byte("CurrentTerm"), 3), stable.Close()); err != nil {
		t.Fatal(err)
	}
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	lengths := []byte{11, 0, 0, 0, 8, 0, 0, 0} // of that key and its value
	damaged := slices.Clone(lengths)
	damaged[7]++
	if err := os.WriteFile(path, bytes.ReplaceAll(data, lengths, damaged), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := openStable(path); !errors.Is(err, archive.ErrCorrupt) {
		t.Errorf("error %v, want ErrCorrupt", err)
	}
}

// A vote under a damaged key would be forgotten.
func TestDamagedKeyOfRaftDB(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), raftFile)
	stable, err := openStable(path)
	must(t, err)
	must(t, errors.Join(stable.SetUint64([]byte("LastVoteTerl"), 7), stable.Close()))
	if _, err := openStable(path); !errors.Is(err, archive.ErrCorrupt) {
		t.Errorf("error %v, want ErrCorrupt", err)
	}
}
