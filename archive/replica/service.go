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

// service implements the RPCs of archive.proto. Each method validates its request and delegates to
// the node's member.
type service struct{ *server }

// reply converts a result or an error into an RPC response.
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

func (s service) Append(ctx context.Context, req *connect.Request[pb.AppendRequest]) (*connect.Response[pb.AppendResponse], error) {
	m, err := s.leader()
	if err != nil {
		return reply[pb.AppendResponse](nil, err)
	}
	blocks, err := parseBlocks(req.Msg.GetCommits())
	if err != nil {
		return reply[pb.AppendResponse](nil, err)
	}
	w, err := m.append(ctx, blocks)
	return reply(&pb.AppendResponse{Watermark: w.String()}, err)
}

// parseBlocks parses the blocks of a request, and checks that they are valid and consecutive in one
// stream.
func parseBlocks(data [][]byte) ([]block.Block, error) {
	if len(data) == 0 {
		return nil, fmt.Errorf("%w: an append must contain at least one block", replicaapi.ErrBadRequest)
	}
	blocks := make([]block.Block, len(data))
	for i, b := range data {
		c, err := block.Parse(b)
		if err == nil {
			err = c.Check()
		}
		if err != nil {
			return nil, fmt.Errorf("%w: block %d: %w", replicaapi.ErrBadRequest, i, err)
		}
		blocks[i] = c
		if i > 0 && (c.Stream != blocks[0].Stream || c.Prev != blocks[i-1].Last) {
			return nil, fmt.Errorf("%w: block %d does not follow the previous block", replicaapi.ErrBadRequest, i)
		}
	}
	return blocks, nil
}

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
		return "", fmt.Errorf("%w: %w", replicaapi.ErrBadRequest, err)
	}
	return evtlog.StreamName(name), nil
}

const (
	// pageBytes is the size at which a message of a streamed read is sent.
	pageBytes = 256 << 10
	// keepAliveInterval is the time after which a message is sent even if it is empty, so that the
	// client does not time out during a search for a rare key.
	keepAliveInterval = 100 * time.Millisecond
	// catchUpTimeout is how long a read waits for this node to reach AtLeast. It is shorter than
	// the client's timeout, so that the client can try another node.
	catchUpTimeout = time.Second
)

func (s service) Read(ctx context.Context, req *connect.Request[pb.ReadRequest], out *connect.ServerStream[pb.ReadResponse]) error {
	select {
	case s.reads <- struct{}{}:
		defer func() { <-s.reads }()
	default:
		return replicaapi.ToWire(fmt.Errorf("%w: too many concurrent reads (limit %d)", replicaapi.ErrNotReady, maxReads))
	}
	stream, rng, err := readRequest(req.Msg)
	if err != nil {
		return replicaapi.ToWire(err)
	}
	m, err := s.node.member()
	if err != nil {
		return replicaapi.ToWire(err)
	}
	limited, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	if _, err := m.store.WaitForWatermark(limited, stream, rng.AtLeast); err != nil {
		m.stopIfCorrupt(err)
		return replicaapi.ToWire(err)
	}
	return sendBlocks(out, m.read(ctx, stream, rng))
}

// sendBlocks streams the blocks of a read, and then returns the read's error. The first block is
// sent immediately, because many callers need only one record.
func sendBlocks(out *connect.ServerStream[pb.ReadResponse], blocks iter.Seq2[block.Block, error]) error {
	page := readPage{out: out, limit: 1, began: time.Now()}
	var failure error
	for c, err := range blocks {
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

// readPage collects the blocks for the next message of a read.
type readPage struct {
	out    *connect.ServerStream[pb.ReadResponse]
	blocks [][]byte
	// size is the bytes of the blocks. The page is full at limit.
	size, limit int
	began       time.Time
}

func (p *readPage) add(c block.Block) {
	if c.Count > 0 {
		p.blocks = append(p.blocks, c.Data)
		p.size += len(c.Data)
	}
}

// isDue reports whether the page is full or a keep-alive is due.
func (p *readPage) isDue() bool { return p.size >= p.limit || time.Since(p.began) > keepAliveInterval }

// send sends the page, and begins the next one.
func (p *readPage) send() error {
	err := p.out.Send(&pb.ReadResponse{Commits: p.blocks})
	*p = readPage{out: p.out, limit: pageBytes, began: time.Now()}
	return err
}

func (s service) Drop(ctx context.Context, req *connect.Request[pb.DropRequest]) (*connect.Response[pb.DropResponse], error) {
	m, err := s.leader()
	if err == nil {
		err = m.drop(ctx, req.Msg.GetDrop())
	}
	return reply(&pb.DropResponse{}, err)
}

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

func (s service) Keys(ctx context.Context, req *connect.Request[pb.KeysRequest]) (*connect.Response[pb.KeysResponse], error) {
	stream, err := checkStream(req.Msg.GetStream())
	if err != nil {
		return reply[pb.KeysResponse](nil, err)
	}
	m, err := s.leader()
	if err != nil {
		return reply[pb.KeysResponse](nil, err)
	}
	keys, err := m.keys(ctx, stream, string(req.Msg.GetPrefix()), string(req.Msg.GetAfter()), int(req.Msg.GetLimit()))
	res := &pb.KeysResponse{}
	for _, key := range keys {
		res.Keys = append(res.Keys, []byte(key))
	}
	return reply(res, err)
}

func readRequest(msg *pb.ReadRequest) (evtlog.StreamName, archive.Range, error) {
	stream, streamErr := checkStream(msg.GetStream())
	after, afterErr := replicaapi.IDFromWire(msg.GetAfter())
	to, toErr := replicaapi.IDFromWire(msg.GetTo())
	atLeast, atLeastErr := replicaapi.IDFromWire(msg.GetAtLeast())
	r := archive.Range{After: after, To: to, AtLeast: atLeast, Reverse: msg.GetReverse(), Key: string(msg.GetKey())}
	return stream, r, errors.Join(streamErr, afterErr, toErr, atLeastErr)
}

func (s service) Status(_ context.Context, req *connect.Request[pb.StatusRequest]) (*connect.Response[pb.StatusResponse], error) {
	return reply(s.node.status(req.Msg.GetStreams()), nil)
}

func (s service) Verify(ctx context.Context, _ *connect.Request[pb.VerifyRequest]) (*connect.Response[pb.VerifyResponse], error) {
	m, err := s.node.member()
	if fault := *s.node.fault.Load(); err != nil && errors.Is(fault, archive.ErrCorrupt) {
		err = fault
	}
	if err != nil {
		return reply[pb.VerifyResponse](nil, err)
	}
	r, err := m.verify(ctx)
	return reply(&pb.VerifyResponse{Entries: r.Entries, Commits: r.Blocks, Records: r.Records, Repaired: r.Repaired}, err)
}

func (s service) Remove(ctx context.Context, req *connect.Request[pb.RemoveRequest]) (*connect.Response[pb.RemoveResponse], error) {
	m, err := s.leader()
	if err == nil {
		err = m.remove(ctx, req.Msg.GetId(), req.Msg.GetForce())
	}
	return reply(&pb.RemoveResponse{}, err)
}

func (s service) Transfer(ctx context.Context, req *connect.Request[pb.TransferRequest]) (*connect.Response[pb.TransferResponse], error) {
	m, err := s.leader()
	if err != nil {
		return reply[pb.TransferResponse](nil, err)
	}
	id, err := m.transfer(ctx, req.Msg.GetId())
	return reply(&pb.TransferResponse{LeaderId: id}, err)
}

func (s service) Join(ctx context.Context, req *connect.Request[pb.JoinRequest]) (*connect.Response[pb.JoinResponse], error) {
	m, err := s.leader()
	if err != nil {
		return reply[pb.JoinResponse](nil, err)
	}
	if req.Msg.GetMember() != m.id {
		m.contactedByPeer.Store(true)
	}
	done, err := s.admit(ctx, m, req.Msg)
	return reply(&pb.JoinResponse{Done: done}, err)
}

func (s service) Entry(_ context.Context, req *connect.Request[pb.EntryRequest]) (*connect.Response[pb.EntryResponse], error) {
	m, err := s.node.member()
	if err != nil {
		return reply[pb.EntryResponse](nil, err)
	}
	data, err := m.entry(req.Msg.GetSequence())
	return reply(&pb.EntryResponse{Data: data}, err)
}
