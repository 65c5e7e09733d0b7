package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/evtlog/evtlog/internal/storage/filestore"
)

// When a follower needs log entries that garbage collection has removed, the leader sends its whole
// archive file as a Raft snapshot. The follower loads the snapshot into a temporary file, verifies
// it, renames it, and restarts Raft on the new file. A crash before the rename leaves the old file
// in use.

// errReplaced ends a member that has received a snapshot.
var errReplaced = errors.New("the node is restarting with a snapshot from the leader")

// replyTime is how long a member keeps running after it has installed a snapshot, so that its reply
// reaches the leader.
const replyTime = time.Second

// List implements raft.SnapshotStore. It presents the archive file as a snapshot of all applied
// entries, because Raft would otherwise read the whole log at startup.
func (s raftFiles) List() ([]*raft.SnapshotMeta, error) {
	sequence, members, err := s.m.store.Members()
	if err != nil {
		return nil, err
	}
	if sequence == 0 {
		return nil, nil
	}
	applied := s.m.store.State()
	return []*raft.SnapshotMeta{{
		Version: 1, ID: "applied", Index: applied.Sequence, Term: applied.Term,
		Configuration: raft.DecodeConfiguration(members), ConfigurationIndex: sequence,
	}}, nil
}

// Snapshot implements raft.FSM. raftConfig keeps Raft from calling it.
func (s raftFiles) Snapshot() (raft.FSMSnapshot, error) { return nil, raft.ErrNothingNewToSnapshot }

// Open implements raft.SnapshotStore.
func (s raftFiles) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if id == filestore.NextFile { // for Restore, which reads nothing
		return &raft.SnapshotMeta{}, io.NopCloser(strings.NewReader("")), nil
	}
	rows, err := s.m.store.Snapshot()
	if err != nil {
		s.m.stopIfCorrupt(err)
		return nil, nil, err
	}
	return &raft.SnapshotMeta{
		Version: 1, ID: id, Index: rows.State.Sequence, Term: rows.State.Term, Size: rows.Size,
		Configuration: raft.DecodeConfiguration(rows.Members), ConfigurationIndex: rows.MembersAt,
	}, snapshotReader{rows, s.m}, nil
}

// snapshotReader stops the member if reading its snapshot reveals corruption.
type snapshotReader struct {
	io.ReadCloser
	m *member
}

// Read implements io.Reader.
func (r snapshotReader) Read(b []byte) (int, error) {
	n, err := r.ReadCloser.Read(b)
	r.m.stopIfCorrupt(err)
	return n, err
}

// Create implements raft.SnapshotStore.
func (s raftFiles) Create(_ raft.SnapshotVersion, index, _ uint64, members raft.Configuration, _ uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	m := s.m
	if m.snapshotInstalled.Load() {
		return nil, errReplaced
	}
	m.node.cfg.Logger.Info("receiving a snapshot from the leader", "node", m.node.cfg.Name, "entry", index)
	r, w := io.Pipe()
	sink := &snapshotSink{PipeWriter: w, m: m, peers: m.othersIn(members.Servers)}
	m.receivingSnapshot.Store(true)
	sink.loading.Go(func() {
		defer m.receivingSnapshot.Store(false)
		defer context.AfterFunc(m.ctx, func() { _ = r.Close() })()
		sink.file, sink.err = filestore.Load(m.node.path(filestore.PartFile), r)
		if sink.err == nil {
			_, sink.err = io.Copy(io.Discard, r)
		}
		r.CloseWithError(sink.err)
	})
	return sink, nil
}

// snapshotSink implements raft.SnapshotSink.
type snapshotSink struct {
	*io.PipeWriter
	m     *member
	peers []string

	loading sync.WaitGroup
	file    *filestore.Store
	err     error
}

// ID implements raft.SnapshotSink.
func (*snapshotSink) ID() string { return filestore.NextFile }

// Cancel implements raft.SnapshotSink.
func (s *snapshotSink) Cancel() error { return s.finish(io.ErrUnexpectedEOF) }

// Close implements raft.SnapshotSink.
func (s *snapshotSink) Close() error { return s.finish(nil) }

func (s *snapshotSink) finish(cause error) error {
	s.CloseWithError(cause)
	s.loading.Wait()
	m := s.m
	err := s.err
	if err == nil {
		err = s.adopt()
	}
	if s.file != nil {
		err = errors.Join(err, s.file.Close())
	}
	if err != nil {
		_ = os.Remove(m.node.path(filestore.PartFile)) // otherwise the next start removes the file
		if m.ctx.Err() == nil {
			m.node.alarm(fmt.Errorf("snapshot transfer failed and will be retried: %w", err))
		}
		return err
	}
	if err := filestore.Rename(s.file.Path(), m.node.path(filestore.NextFile)); err != nil {
		// The next start may find either file, so no further entry may be acknowledged from the old
		// file.
		m.halt(err)
	}
	m.snapshotInstalled.Store(true)
	return nil
}

// adopt verifies the loaded file, and stores this member's identity in it.
func (s *snapshotSink) adopt() error {
	m := s.m
	ours, err := m.store.Entry(m.store.Last())
	if err != nil && !errors.Is(err, filestore.ErrNoEntry) {
		return err
	}
	theirs := s.file.State()
	if theirs.Term < ours.Term || theirs.Term == ours.Term && theirs.Sequence < ours.Sequence {
		return fmt.Errorf("the snapshot ends at entry %d, but this member has already acknowledged the newer entry %d", theirs.Sequence, ours.Sequence)
	}
	s.file.RepairWith(func(sequence uint64) ([]byte, error) { return m.fetchEntry(s.peers, sequence) })
	if _, err := s.file.Verify(m.ctx); err != nil {
		return err
	}
	return s.file.SetIdentity(m.cluster, m.id)
}

// Restore implements raft.FSM. Raft's cached view of the log is invalid after the file was
// replaced, so the member must restart. It stops when it next uses the closed file, or after
// replyTime.
func (s raftFiles) Restore(io.ReadCloser) error {
	time.AfterFunc(replyTime, func() { s.m.stop(errReplaced) })
	return s.m.store.Close()
}

// collectGarbage removes the entries of dropped records until the member stops.
func (m *member) collectGarbage() {
	m.store.RunGC(m.ctx, func(err error) {
		m.node.alarm(err)
		m.stopIfCorrupt(err)
	})
}
