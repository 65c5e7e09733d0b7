package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	streamName = "BENCH"
	subject    = "bench"
	// serverTimeout limits how long the server may take to start or to reply.
	serverTimeout = 30 * time.Second
)

// serveNATS runs a NATS server with JetStream in the child process that startNATS creates. It
// prints the server's URL to out, and returns when standard input is closed.
func serveNATS(j job, out io.Writer) error {
	s, err := startServer(j, &server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT})
	if err != nil {
		return err
	}
	defer s.Shutdown()
	fmt.Fprintln(out, s.ClientURL())
	_, err = io.Copy(io.Discard, os.Stdin)
	return err
}

// startServer adds the job's JetStream settings to o, and starts a server in this process.
func startServer(j job, o *server.Options) (*server.Server, error) {
	o.NoLog = true
	o.NoSigs = true
	o.JetStream = true
	o.StoreDir = j.dir
	switch j.sync {
	case "default":
	case "always":
		o.SyncAlways = true
	case "1s":
		o.SyncInterval = time.Second
	default:
		return nil, fmt.Errorf("-sync %q is unknown; use default, 1s or always", j.sync)
	}
	s, err := server.NewServer(o)
	if err != nil {
		return nil, err
	}
	s.Start()
	if !s.ReadyForConnections(serverTimeout) {
		s.Shutdown()
		return nil, errors.New("the NATS server did not get ready")
	}
	return s, nil
}

// natsProcess is a NATS server in a child process, with one file-backed stream.
type natsProcess struct {
	cmd    *exec.Cmd
	input  io.Closer
	url    string
	conns  []*nats.Conn
	stream jetstream.Stream
}

// withNATS calls measure with a new server, and then verifies that the stream contains as many
// messages as the result reports.
func withNATS(ctx context.Context, j job, measure func(*natsProcess) (Result, error)) (Result, error) {
	p, err := startNATS(ctx, j)
	if err != nil {
		return Result{}, err
	}
	defer p.stop()
	if err := p.makeStream(ctx); err != nil {
		return Result{}, err
	}
	result, err := measure(p)
	if err != nil {
		return result, err
	}
	info, err := p.stream.Info(ctx)
	if err != nil {
		return result, err
	}
	return result, checkStored(int(info.State.Msgs), result.Records)
}

func startNATS(ctx context.Context, j job) (*natsProcess, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, self, "-dir", j.dir, "-sync", j.sync, "nats-server")
	cmd.Stderr = os.Stderr
	input, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &natsProcess{cmd: cmd, input: input}
	url, err := bufio.NewReader(output).ReadString('\n')
	if err != nil {
		p.stop()
		return nil, fmt.Errorf("read the URL of the NATS server: %w", err)
	}
	p.url = strings.TrimSpace(url)
	return p, nil
}

func (p *natsProcess) makeStream(ctx context.Context) error {
	js, err := p.connect()
	if err != nil {
		return err
	}
	p.stream, err = createStream(ctx, js)
	return err
}

func createStream(ctx context.Context, js jetstream.JetStream) (jetstream.Stream, error) {
	return js.CreateStream(ctx, jetstream.StreamConfig{Name: streamName, Subjects: []string{subject, subject + ".*"}, Storage: jetstream.FileStorage})
}

// connect opens a connection, which stop closes.
func (p *natsProcess) connect() (jetstream.JetStream, error) {
	conn, err := nats.Connect(p.url)
	if err != nil {
		return nil, err
	}
	p.conns = append(p.conns, conn)
	return jetstream.New(conn, jetstream.WithDefaultTimeout(serverTimeout))
}

func (p *natsProcess) stop() {
	for _, conn := range p.conns {
		conn.Close()
	}
	_ = p.input.Close()
	_ = p.cmd.Wait()
}

// These values must match pipelineKeys and pipelineFollowers in the bench command.
const (
	keys      = 10_000
	followers = 2
)

// subjectOf returns the subject of event n. A subject plays the role of a key in evtlog.
func subjectOf(n int) string { return subject + ".k" + strconv.Itoa(n*7919%keys) }

// readEvents returns the lines of a file.
func readEvents(path string) ([][]byte, error) {
	text, err := os.ReadFile(path)
	return bytes.Split(bytes.TrimSpace(text), []byte("\n")), err
}

// jetstreamPost measures publishing the events with message IDs, using one connection per caller.
func jetstreamPost(ctx context.Context, j job) (Result, error) {
	events, err := readEvents(j.events)
	if err != nil {
		return Result{}, err
	}
	return withNATS(ctx, j, func(p *natsProcess) (Result, error) {
		conns := make([]jetstream.JetStream, j.callers)
		for i := range conns {
			conns[i], err = p.connect()
			if err != nil {
				return Result{}, err
			}
		}
		latencies := make([]time.Duration, j.records)
		return measureFunc(j.records, latencies, func() error {
			return distribute(j.records, j.callers, func(caller, n int) error {
				start := time.Now()
				_, err := conns[caller].Publish(ctx, subjectOf(n), events[n%len(events)], jetstream.WithMsgID("event-"+strconv.Itoa(n)))
				latencies[n] = time.Since(start)
				return err
			})
		})
	})
}

// jetstreamPipeline publishes the events, and measures the time until a durable consumer has
// acknowledged all of them and each follower has received all of them.
func jetstreamPipeline(ctx context.Context, j job) (Result, error) {
	events, err := readEvents(j.events)
	if err != nil {
		return Result{}, err
	}
	return withNATS(ctx, j, func(p *natsProcess) (Result, error) {
		js, err := p.connect()
		if err != nil {
			return Result{}, err
		}
		finished := make(chan error, 1+followers)
		if err := p.startGroup(ctx, j.records, finished); err != nil {
			return Result{}, err
		}
		for range followers {
			if err := p.startFollower(ctx, j.records, finished); err != nil {
				return Result{}, err
			}
		}
		return measureFunc(j.records, nil, func() error {
			err := distribute(j.records, j.callers, func(_, n int) error {
				_, err := js.Publish(ctx, subjectOf(n), events[n%len(events)])
				return err
			})
			if err != nil {
				return err
			}
			for range cap(finished) {
				if err := <-finished; err != nil {
					return err
				}
			}
			return nil
		})
	})
}

// startGroup starts a durable consumer, the equivalent of a consumer group. The consumer sends nil
// to finished when the server confirms the last acknowledgement, or an error if an acknowledgement
// fails.
func (p *natsProcess) startGroup(ctx context.Context, records int, finished chan<- error) error {
	js, err := p.connect()
	if err != nil {
		return err
	}
	consumer, err := js.CreateConsumer(ctx, streamName, jetstream.ConsumerConfig{Durable: "g", AckPolicy: jetstream.AckExplicitPolicy})
	if err != nil {
		return err
	}
	got := 0
	_, err = consumer.Consume(func(m jetstream.Msg) {
		got++
		if got == records {
			finished <- m.DoubleAck(ctx)
		} else if err := m.Ack(); err != nil {
			finished <- err
		}
	})
	return err
}

// startFollower starts an ordered consumer, which reads without acknowledging, like evtlog's
// Follow. The consumer sends nil to finished after the last record.
func (p *natsProcess) startFollower(ctx context.Context, records int, finished chan<- error) error {
	js, err := p.connect()
	if err != nil {
		return err
	}
	consumer, err := js.OrderedConsumer(ctx, streamName, jetstream.OrderedConsumerConfig{})
	if err != nil {
		return err
	}
	got := 0
	_, err = consumer.Consume(func(jetstream.Msg) {
		got++
		if got == records {
			finished <- nil
		}
	})
	return err
}
