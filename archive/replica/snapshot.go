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

	"github.com/evtlog/evtlog/internal/storage/logfile"
)

// A member that needs swept entries gets the rows of the leader's file as raft's snapshot. It loads
// them into a second file, verifies that, and restarts on it. Until the second file has its
// final name, a crash leaves the old one in force.

// errReplaced ends a member that has received a snapshot.
var errReplaced = errors.New("it restarts with a copy of the leader's file")

// replyTime is how long such a member stays, so that the leader gets its reply.
const replyTime = time.Second

// List implements raft.SnapshotStore. The archive is a snapshot of all applied entries: without
// one, raft would read the whole log when it starts.
func (s raftFiles) List() ([]*raft.SnapshotMeta, error) {
	sequence, members, err := s.m.vol.Members()
	if err != nil || sequence == 0 {
		return nil, err
	}
	applied := s.m.vol.State()
	return []*raft.SnapshotMeta{{
		Version: 1, ID: "applied", Index: applied.Sequence, Term: applied.Term,
		Configuration: raft.DecodeConfiguration(members), ConfigurationIndex: sequence,
	}}, nil
}

// Snapshot implements raft.FSM. raftConfig keeps raft from calling it.
func (s raftFiles) Snapshot() (raft.FSMSnapshot, error) { return nil, raft.ErrNothingNewToSnapshot }

// Open implements raft.SnapshotStore.
func (s raftFiles) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if id == logfile.NextFile { // for Restore, which reads nothing
		return &raft.SnapshotMeta{}, io.NopCloser(strings.NewReader("")), nil
	}
	rows, err := s.m.vol.Snapshot()
	if err != nil {
		s.m.endIfDamaged(err)
		return nil, nil, err
	}
	return &raft.SnapshotMeta{
		Version: 1, ID: id, Index: rows.State.Sequence, Term: rows.State.Term, Size: rows.Size,
		Configuration: raft.DecodeConfiguration(rows.Members), ConfigurationIndex: rows.MembersAt,
	}, watchedRows{rows, s.m}, nil
}

// watchedRows ends the member if its snapshot meets damage.
type watchedRows struct {
	io.ReadCloser
	m *member
}

// Read implements io.Reader.
func (r watchedRows) Read(b []byte) (int, error) {
	n, err := r.ReadCloser.Read(b)
	r.m.endIfDamaged(err)
	return n, err
}

// Create implements raft.SnapshotStore.
func (s raftFiles) Create(_ raft.SnapshotVersion, index, _ uint64, members raft.Configuration, _ uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	m := s.m
	if m.replaced.Load() {
		return nil, errReplaced
	}
	m.n.cfg.Logger.Info("the node receives a copy of the leader's file", "node", m.n.cfg.Name, "entry", index)
	r, w := io.Pipe()
	sink := &snapshotSink{PipeWriter: w, m: m, peers: m.othersIn(members.Servers)}
	m.receiving.Store(true)
	sink.loading.Go(func() {
		defer m.receiving.Store(false)
		defer context.AfterFunc(m.ctx, func() { _ = r.Close() })()
		sink.file, sink.err = logfile.Load(m.n.path(logfile.PartFile), r)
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
	file    *logfile.Volume
	err     error
}

// ID implements raft.SnapshotSink.
func (*snapshotSink) ID() string { return logfile.NextFile }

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
		_ = os.Remove(m.n.path(logfile.PartFile)) // else the next start does
		if m.ctx.Err() == nil {
			m.n.alarm(fmt.Errorf("replica: the copy of the leader's file failed, and will be repeated: %w", err))
		}
		return err
	}
	if err := logfile.Rename(s.file.Path(), m.n.path(logfile.NextFile)); err != nil {
		m.halt(err) // the next start may find either file, so the old one must confirm nothing more
	}
	m.replaced.Store(true)
	return nil
}

// adopt checks the loaded file and makes it this member's.
func (s *snapshotSink) adopt() error {
	m := s.m
	ours, err := m.vol.Entry(m.vol.Last())
	if err != nil && !errors.Is(err, logfile.ErrNoEntry) {
		return err
	}
	theirs := s.file.State()
	if theirs.Term < ours.Term || theirs.Term == ours.Term && theirs.Sequence < ours.Sequence {
		return fmt.Errorf("it ends with entry %d, but this member has confirmed the newer entry %d", theirs.Sequence, ours.Sequence)
	}
	s.file.RepairWith(func(sequence uint64) ([]byte, error) { return m.fetchEntry(s.peers, sequence) })
	if _, err := s.file.Verify(m.ctx); err != nil {
		return err
	}
	return s.file.SetIdentity(m.cluster, m.id)
}

// Restore implements raft.FSM. raft's memory of the old log is wrong now, so the member ends:
// with its next use of the closed file, or after replyTime.
func (s raftFiles) Restore(io.ReadCloser) error {
	time.AfterFunc(replyTime, func() { s.m.end(errReplaced) })
	return s.m.vol.Close()
}

// sweep deletes useless entries until the member ends.
func (m *member) sweep() {
	m.vol.RunGC(m.ctx, func(err error) {
		m.n.alarm(err)
		m.endIfDamaged(err)
	})
}
