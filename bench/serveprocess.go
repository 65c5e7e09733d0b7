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
	"time"

	"github.com/evtlog/evtlog/internal/demo/child"
	"github.com/evtlog/evtlog/internal/http/server"
	"github.com/evtlog/evtlog/internal/testing/freeport"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// servedStream is the stream of the rows that use "evtlog serve".
const servedStream = queue + "/served"

// buildEvtlog builds the command, and returns its path.
func buildEvtlog(ctx context.Context, dir string) (string, error) {
	program := filepath.Join(dir, "evtlog")
	out, err := exec.CommandContext(ctx, "go", "build", "-o", program, "github.com/evtlog/evtlog/cmd/evtlog").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("build evtlog (run the bench inside the repository): %w: %s", err, out)
	}
	return program, nil
}

// serveConfig has the settings of "evtlog serve" that a row chooses. All others keep their defaults.
type serveConfig struct {
	data string
	// redis is a URL, or "" for the in-process Redis.
	redis string
	// keepLast is the retention. 0 is the default.
	keepLast int
}

// whileServing runs "evtlog serve", and calls measure with its address. The sample gets the CPU time of
// all processes that ran meanwhile: the server, and the commands that measure has started.
func (e *env) whileServing(ctx context.Context, cfg serveConfig, measure func(address string) (sample, error)) (sample, error) {
	webhooks() // before the clock starts
	address, err := freeport.Address()
	if err != nil {
		return sample{}, err
	}
	cmd, err := e.serveCommand()
	if err != nil {
		return sample{}, err
	}
	cmd.Env = append(os.Environ(), "EVTLOG_DATA="+cfg.data, "EVTLOG_REDIS_URL="+cfg.redis, "EVTLOG_HTTP_LISTEN="+address,
		"EVTLOG_HEALTH_LISTEN=off", fmt.Sprintf("EVTLOG_STREAMS=[{name: %s, keep_last: %d}]", servedStream, cfg.keepLast))
	before := childrenCPU()
	process, err := child.Start(cmd, nil)
	if err != nil {
		return sample{}, err
	}
	defer process.Kill()
	if err := until(ctx, "evtlog serve replies", func() (bool, error) { return replies(process, address) }); err != nil {
		return sample{}, err
	}
	s, err := measure(address)
	err = errors.Join(err, process.Stop())
	s.server += childrenCPU() - before
	return s, err
}

// serveCommand returns "evtlog serve". That writes no profile, so with -cpuprofile this program takes its place.
func (e *env) serveCommand() (*exec.Cmd, error) {
	if e.profile != "" {
		return child.Self("serve", e.profile+e.unused(".serve")), nil
	}
	program, err := e.evtlog()
	return exec.Command(program, "serve"), err
}

// replies reports whether a server replies to a request. It returns an error if its process has ended.
func replies(process *child.Process, address string) (bool, error) {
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

// runServe is the body of a process that does the work of "evtlog serve" under the profiler. Its argument is
// the file of the profile.
func runServe(ctx context.Context, args []string, _ io.Writer) error {
	cfg, err := server.Load("", os.LookupEnv)
	if err != nil {
		return err
	}
	s, err := server.Start(ctx, cfg, slog.Default())
	if err != nil {
		return err
	}
	err = profiled(args[0], func() error {
		<-ctx.Done()
		return nil
	})
	return errors.Join(err, s.Stop(context.WithoutCancel(ctx)))
}

// inDirectory opens the served stream in this process, and calls f with it. No server may have the directory.
func inDirectory(ctx context.Context, dir string, f func(*runtime.Stream) error) error {
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		return err
	}
	log, err := rt.Open(ctx, runtime.StreamConfig{Name: servedStream})
	if err == nil {
		err = f(log)
	}
	return errors.Join(err, rt.Stop(context.WithoutCancel(ctx)))
}

// httpConn is one connection to the served stream. It has no goroutines, unlike an http.Client, and so leaves
// more of the machine to the server.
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

// get sends a GET. The caller reads the body of the reply.
func (c *httpConn) get(query string) (*http.Response, error) {
	c.request = fmt.Appendf(c.request[:0], "GET /%s?%s HTTP/1.1\r\nHost: %s\r\n\r\n", servedStream, query, c.address)
	return c.send()
}

// post appends event n with a key and an Idempotency-Key, and returns its offset. more is added to the query.
func (c *httpConn) post(n int, more string) (offset string, err error) {
	event := webhook(n)
	c.request = fmt.Appendf(c.request[:0],
		"POST /%s?key=%s%s HTTP/1.1\r\nHost: %s\r\nContent-Type: application/json\r\nIdempotency-Key: event-%d\r\nContent-Length: %d\r\n\r\n%s",
		servedStream, keyOf(n, pipelineKeys), more, c.address, n, len(event), event)
	reply, err := c.send()
	if err != nil {
		return "", err
	}
	return reply.Header.Get("Stream-Next-Offset"), reply.Body.Close()
}

// postAndArchive appends event n, and returns once the archive has it and all records before it.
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
		text, _ := io.ReadAll(reply.Body) // the status is enough without it
		return nil, fmt.Errorf("evtlog serve replied %s: %s", reply.Status, text)
	}
	return reply, nil
}

// countRecords returns the number of records in a JSON array of them, without the cost of decoding it.
func countRecords(array []byte) int { return bytes.Count(array, []byte(`{"id":"EVT`)) }
