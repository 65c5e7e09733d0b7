package replica

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"connectrpc.com/connect"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	pb "github.com/evtlog/evtlog/internal/storage/replicapb"
)

// service replies to the calls of archive.proto. Each method checks the request and
// leaves the work to the node and its member.
type service struct{ *server }

// reply returns a reply, or the error in the form that callers can read.
func reply[T any](msg *T, err error) (*connect.Response[T], error) {
	if err != nil {
		return nil, replicaapi.ToWire(err)
	}
	return connect.NewResponse(msg), nil
}

// leader returns the present member if it leads, else a *replicaapi.NotLeaderError.
func (s service) leader() (*member, error) {
	m, err := s.node.member()
	if err != nil {
		return nil, err
	}
	if lead := m.notLeader(); lead != nil {
		return nil, lead
	}
	return m, nil
}

// Append implements the call.
func (s service) Append(ctx context.Context, req *connect.Request[pb.AppendRequest]) (*connect.Response[pb.AppendResponse], error) {
	m, err := s.leader()
	if err != nil {
		return reply[pb.AppendResponse](nil, err)
	}
	commits, err := checkCommits(req.Msg.GetCommits())
	if err != nil {
		return reply[pb.AppendResponse](nil, err)
	}
	w, err := m.append(ctx, commits)
	return reply(&pb.AppendResponse{Watermark: w.String()}, err)
}

// checkCommits returns the commits of a request if they are sound and follow each
// other in one stream.
func checkCommits(data [][]byte) ([]block.Commit, error) {
	if len(data) == 0 {
		return nil, fmt.Errorf("replica: %w: an append without commits", replicaapi.ErrBadRequest)
	}
	commits := make([]block.Commit, len(data))
	for i, b := range data {
		c, err := block.Parse(b)
		if err == nil {
			err = c.Check()
		}
		if err != nil {
			return nil, fmt.Errorf("replica: %w: commit %d: %w", replicaapi.ErrBadRequest, i, err)
		}
		commits[i] = c
		if i > 0 && (c.Stream != commits[0].Stream || c.Prev != commits[i-1].Last) {
			return nil, fmt.Errorf("replica: %w: commit %d does not follow the one before it", replicaapi.ErrBadRequest, i)
		}
	}
	return commits, nil
}

// Watermark implements the call.
func (s service) Watermark(ctx context.Context, req *connect.Request[pb.WatermarkRequest]) (*connect.Response[pb.WatermarkResponse], error) {
	stream, err := checkStream(req.Msg.GetStream())
	if err != nil {
		return reply[pb.WatermarkResponse](nil, err)
	}
	m, err := s.leader()
	if err != nil {
		return reply[pb.WatermarkResponse](nil, err)
	}
	b, err := m.bounds(ctx, stream)
	return reply(&pb.WatermarkResponse{Watermark: b.Watermark.String(), Floor: block.EncodeFloor(b.Floor)}, err)
}

func checkStream(name string) (evtlog.StreamName, error) {
	if err := evtlog.StreamName(name).CheckInArchive(); err != nil {
		return "", fmt.Errorf("replica: %w: %w", replicaapi.ErrBadRequest, err)
	}
	return evtlog.StreamName(name), nil
}

const (
	// pageBytes is the size from which a part of a read is sent.
	pageBytes = 256 << 10
	// pageEvery is the longest silence of a read that searches for a key.
	pageEvery = 100 * time.Millisecond
	// behindLimit is how long a read waits for the node to have AtLeast. It is
	// shorter than the silence that clients allow, so that they try another node.
	behindLimit = time.Second
)

// Read implements the call.
func (s service) Read(ctx context.Context, req *connect.Request[pb.ReadRequest], out *connect.ServerStream[pb.ReadResponse]) error {
	select {
	case s.reads <- struct{}{}:
		defer func() { <-s.reads }()
	default:
		return replicaapi.ToWire(fmt.Errorf("replica: %w: it serves %d reads already", replicaapi.ErrNotReady, maxReads))
	}
	stream, rng, err := readRequest(req.Msg)
	if err != nil {
		return replicaapi.ToWire(err)
	}
	m, err := s.node.member()
	if err != nil {
		return replicaapi.ToWire(err)
	}
	limited, cancel := context.WithTimeout(ctx, behindLimit)
	defer cancel()
	if _, err := m.vol.Reach(limited, stream, rng.AtLeast); err != nil {
		m.endIfDamaged(err)
		return replicaapi.ToWire(err)
	}
	return sendCommits(out, m.read(ctx, stream, rng))
}

// sendCommits sends the commits of a read in pages, and then returns its error. The first commit
// is sent at once, because many callers want one record.
func sendCommits(out *connect.ServerStream[pb.ReadResponse], commits iter.Seq2[block.Commit, error]) error {
	page := readPage{out: out, limit: 1, began: time.Now()}
	var failure error
	for c, err := range commits {
		if err != nil {
			failure = replicaapi.ToWire(err)
			break
		}
		page.add(c)
		if page.isDue() {
			if err := page.send(); err != nil {
				return err
			}
		}
	}
	if page.size > 0 {
		if err := page.send(); err != nil {
			return err
		}
	}
	return failure
}

// readPage collects the commits for the next message of a read.
type readPage struct {
	out     *connect.ServerStream[pb.ReadResponse]
	commits [][]byte
	// size is the bytes of the commits. The page is full at limit.
	size, limit int
	began       time.Time
}

func (p *readPage) add(c block.Commit) {
	if c.Count > 0 {
		p.commits = append(p.commits, c.Data)
		p.size += len(c.Data)
	}
}

// isDue reports whether the page is full, or the client needs a sign of life.
func (p *readPage) isDue() bool { return p.size >= p.limit || time.Since(p.began) > pageEvery }

// send sends the page, and begins the next one.
func (p *readPage) send() error {
	err := p.out.Send(&pb.ReadResponse{Commits: p.commits})
	*p = readPage{out: p.out, limit: pageBytes, began: time.Now()}
	return err
}

// Drop implements the call.
func (s service) Drop(ctx context.Context, req *connect.Request[pb.DropRequest]) (*connect.Response[pb.DropResponse], error) {
	m, err := s.leader()
	if err == nil {
		err = m.drop(ctx, req.Msg.GetDrop())
	}
	return reply(&pb.DropResponse{}, err)
}

// Count implements the call.
func (s service) Count(ctx context.Context, req *connect.Request[pb.CountRequest]) (*connect.Response[pb.CountResponse], error) {
	stream, err := checkStream(req.Msg.GetStream())
	if err != nil {
		return reply[pb.CountResponse](nil, err)
	}
	cuts := make([]evtid.ID, len(req.Msg.GetCuts()))
	for i, text := range req.Msg.GetCuts() {
		cuts[i], err = replicaapi.IDFromWire(text)
		if err != nil {
			return reply[pb.CountResponse](nil, err)
		}
	}
	m, err := s.leader()
	if err != nil {
		return reply[pb.CountResponse](nil, err)
	}
	counts, err := m.count(ctx, stream, cuts)
	res := &pb.CountResponse{}
	for _, c := range counts {
		res.Counts = append(res.Counts, &pb.CountResponse_Count{After: c.After.String(), To: c.To.String(), Records: c.Records})
	}
	return reply(res, err)
}

// Spans implements the call.
func (s service) Spans(ctx context.Context, req *connect.Request[pb.SpansRequest]) (*connect.Response[pb.SpansResponse], error) {
	stream, rng, err := readRequest(req.Msg.GetRange())
	if err != nil {
		return reply[pb.SpansResponse](nil, err)
	}
	m, err := s.leader()
	if err != nil {
		return reply[pb.SpansResponse](nil, err)
	}
	spans, err := m.spans(ctx, stream, rng, int(req.Msg.GetLimit()))
	return reply(&pb.SpansResponse{Spans: block.AppendSpans(nil, spans...)}, err)
}

func readRequest(msg *pb.ReadRequest) (evtlog.StreamName, archive.Range, error) {
	stream, streamErr := checkStream(msg.GetStream())
	after, afterErr := replicaapi.IDFromWire(msg.GetAfter())
	to, toErr := replicaapi.IDFromWire(msg.GetTo())
	atLeast, atLeastErr := replicaapi.IDFromWire(msg.GetAtLeast())
	r := archive.Range{After: after, To: to, AtLeast: atLeast, Reverse: msg.GetReverse(), Key: string(msg.GetKey())}
	return stream, r, errors.Join(streamErr, afterErr, toErr, atLeastErr)
}

// Status implements the call.
func (s service) Status(_ context.Context, req *connect.Request[pb.StatusRequest]) (*connect.Response[pb.StatusResponse], error) {
	return reply(s.node.status(req.Msg.GetStreams()), nil)
}

// Verify implements the call.
func (s service) Verify(ctx context.Context, _ *connect.Request[pb.VerifyRequest]) (*connect.Response[pb.VerifyResponse], error) {
	m, err := s.node.member()
	if fault := *s.node.fault.Load(); err != nil && errors.Is(fault, archive.ErrCorrupt) {
		err = fault
	}
	if err != nil {
		return reply[pb.VerifyResponse](nil, err)
	}
	r, err := m.verify(ctx)
	return reply(&pb.VerifyResponse{Entries: r.Entries, Commits: r.Commits, Records: r.Records, Repaired: r.Repaired}, err)
}

// Remove implements the call.
func (s service) Remove(ctx context.Context, req *connect.Request[pb.RemoveRequest]) (*connect.Response[pb.RemoveResponse], error) {
	m, err := s.leader()
	if err == nil {
		err = m.remove(ctx, req.Msg.GetId(), req.Msg.GetForce())
	}
	return reply(&pb.RemoveResponse{}, err)
}

// Transfer implements the call.
func (s service) Transfer(ctx context.Context, req *connect.Request[pb.TransferRequest]) (*connect.Response[pb.TransferResponse], error) {
	m, err := s.leader()
	if err != nil {
		return reply[pb.TransferResponse](nil, err)
	}
	id, err := m.transfer(ctx, req.Msg.GetId())
	return reply(&pb.TransferResponse{LeaderId: id}, err)
}

// Join implements the call.
func (s service) Join(ctx context.Context, req *connect.Request[pb.JoinRequest]) (*connect.Response[pb.JoinResponse], error) {
	m, err := s.leader()
	if err != nil {
		return reply[pb.JoinResponse](nil, err)
	}
	if req.Msg.GetMember() != m.id {
		m.called.Store(true)
	}
	done, err := s.admit(ctx, m, req.Msg)
	return reply(&pb.JoinResponse{Done: done}, err)
}

// Entry implements the call.
func (s service) Entry(_ context.Context, req *connect.Request[pb.EntryRequest]) (*connect.Response[pb.EntryResponse], error) {
	m, err := s.node.member()
	if err != nil {
		return reply[pb.EntryResponse](nil, err)
	}
	data, err := m.entry(req.Msg.GetSequence())
	return reply(&pb.EntryResponse{Data: data}, err)
}
