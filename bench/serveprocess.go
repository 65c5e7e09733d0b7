package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/evtlog/evtlog/internal/demo/child"
	"github.com/evtlog/evtlog/internal/http/server"
	"github.com/evtlog/evtlog/internal/testing/freeport"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// servedStream is the stream of the rows that use "evtlog serve".
const servedStream = queue + "/served"

// buildEvtlog builds cmd/evtlog in dir and returns the path of the binary.
func buildEvtlog(ctx context.Context, dir string) (string, error) {
	program := filepath.Join(dir, "evtlog")
	out, err := exec.CommandContext(ctx, "go", "build", "-o", program, "github.com/evtlog/evtlog/cmd/evtlog").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("build evtlog (run the bench inside the repository): %w: %s", err, out)
	}
	return program, nil
}

// whileServing starts "evtlog serve" on a data directory, calls measure with the server's address,
// and stops the server. It adds the CPU time of the server to the sample's serverCPU.
func (e *env) whileServing(ctx context.Context, dir string, measure func(address string) (sample, error)) (sample, error) {
	webhooks() // generate the events before the measurement starts
	address, err := freeport.Address()
	if err != nil {
		return sample{}, err
	}
	cmd, err := e.serveCommand()
	if err != nil {
		return sample{}, err
	}
	cmd.Env = append(os.Environ(), "EVTLOG_DATA="+dir, "EVTLOG_REDIS_URL=", "EVTLOG_HTTP_LISTEN="+address,
		"EVTLOG_HEALTH_LISTEN=off", "EVTLOG_STREAMS=[{name: "+servedStream+"}]")
	before := childrenCPU()
	process, err := child.Start(cmd, nil)
	if err != nil {
		return sample{}, err
	}
	defer process.Kill()
	if err := waitUntil(ctx, "the server replies", func() (bool, error) { return isServing(process, address) }); err != nil {
		return sample{}, err
	}
	s, err := measure(address)
	err = errors.Join(err, cmd.Process.Signal(syscall.SIGTERM), process.AwaitStop())
	s.serverCPU += childrenCPU() - before
	return s, err
}

// serveCommand returns the command that runs the server. "evtlog serve" cannot write a CPU profile,
// so with -cpuprofile the command re-executes this program instead (see runServe).
func (e *env) serveCommand() (*exec.Cmd, error) {
	if e.profile != "" {
		return child.Self("serve", e.nextProfile("serve")), nil
	}
	program, err := e.evtlog()
	return exec.Command(program, "serve"), err
}

// isServing reports whether the server answers a request. It returns an error if the server has
// exited.
func isServing(process *child.Process, address string) (bool, error) {
	select {
	case <-process.Ended:
		return false, errors.Join(errors.New("the process has ended"), process.Err)
	default:
	}
	conn, err := dialHTTP(address)
	if _, refused := errors.AsType[*net.OpError](err); refused {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer conn.Close()
	reply, err := conn.get("offset=now")
	if err != nil {
		return false, err
	}
	return true, reply.Body.Close()
}

// runServe runs the equivalent of "evtlog serve" in a child process, and writes a CPU profile to
// the file args[0].
func runServe(ctx context.Context, args []string, _ io.Writer) error {
	cfg, err := server.Load("", os.LookupEnv)
	if err != nil {
		return err
	}
	s, err := server.Start(ctx, cfg, slog.Default())
	if err != nil {
		return err
	}
	err = withCPUProfile(args[0], func() error {
		<-ctx.Done()
		return nil
	})
	return errors.Join(err, s.Stop(context.WithoutCancel(ctx)))
}

// inDirectory opens the served stream of a data directory in this process, and passes it to f. The
// directory must not be in use by a server.
func inDirectory(ctx context.Context, dir string, f func(*runtime.Stream) error) (err error) {
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, rt.Stop(context.WithoutCancel(ctx))) }()
	log, err := rt.Open(ctx, runtime.StreamConfig{Name: servedStream})
	if err != nil {
		return err
	}
	return f(log)
}

// httpConn is a minimal HTTP client for the served stream. Unlike http.Client, it starts no
// goroutines, which leaves more CPU time for the server on the same machine.
type httpConn struct {
	net.Conn
	in      *bufio.Reader
	address string
	request []byte
}

// readBuffer is the size of the buffers that replies are read into.
const readBuffer = 64 << 10

func dialHTTP(address string) (*httpConn, error) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return nil, err
	}
	return &httpConn{Conn: conn, in: bufio.NewReaderSize(conn, readBuffer), address: address}, conn.SetDeadline(time.Now().Add(timeout))
}

// httpConns are several connections to one server.
type httpConns []*httpConn

func dialMany(address string, n int) (httpConns, error) {
	var conns httpConns
	for range n {
		conn, err := dialHTTP(address)
		if err != nil {
			conns.close()
			return nil, err
		}
		conns = append(conns, conn)
	}
	return conns, nil
}

func (conns httpConns) close() {
	for _, conn := range conns {
		_ = conn.Close()
	}
}

// get sends a GET request. The caller must read the response body before sending another request.
func (c *httpConn) get(query string) (*http.Response, error) {
	c.request = fmt.Appendf(c.request[:0], "GET /%s?%s HTTP/1.1\r\nHost: %s\r\n\r\n", servedStream, query, c.address)
	return c.send()
}

// post appends event n with a record key and an idempotency key, and returns the event's offset.
// extraQuery must be empty or start with "&".
func (c *httpConn) post(n int, extraQuery string) (offset string, err error) {
	event := webhook(n)
	c.request = fmt.Appendf(c.request[:0],
		"POST /%s?key=%s%s HTTP/1.1\r\nHost: %s\r\nContent-Type: application/json\r\nIdempotency-Key: event-%d\r\nContent-Length: %d\r\n\r\n%s",
		servedStream, keyOf(n, pipelineKeys), extraQuery, c.address, n, len(event), event)
	reply, err := c.send()
	if err != nil {
		return "", err
	}
	return reply.Header.Get("Stream-Next-Offset"), reply.Body.Close()
}

// postAndArchive appends event n, and waits until that event and all earlier records are archived.
func (c *httpConn) postAndArchive(n int) error {
	_, err := c.post(n, "&wait=archive")
	return err
}

func (c *httpConn) send() (*http.Response, error) {
	if _, err := c.Write(c.request); err != nil {
		return nil, err
	}
	reply, err := http.ReadResponse(c.in, nil)
	if err != nil {
		return nil, err
	}
	if reply.StatusCode >= http.StatusMultipleChoices {
		defer reply.Body.Close()
		text, _ := io.ReadAll(reply.Body) // on failure, report only the status
		return nil, fmt.Errorf("evtlog serve replied %s: %s", reply.Status, text)
	}
	return reply, nil
}

// countRecords counts the records in a JSON array without decoding the array.
func countRecords(array []byte) int { return bytes.Count(array, []byte(`{"id":"EVT`)) }
