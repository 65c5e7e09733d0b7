package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/evtlog/evtlog/archive/replica"
)

// nodeCommand as first argument makes this program a node.
const nodeCommand = "node"

// clusterID names the cluster of the example.
const clusterID = "example"

// runNode is the body of a node process.
func runNode(ctx context.Context, args []string) error {
	var cfg replica.Config
	flags := flag.NewFlagSet(nodeCommand, flag.ContinueOnError)
	flags.StringVar(&cfg.Dir, "dir", "", "directory")
	flags.StringVar(&cfg.Name, "name", "", "name")
	flags.StringVar(&cfg.Listen, "listen", "", "address")
	flags.BoolVar(&cfg.Bootstrap, "bootstrap", false, "first node")
	peers := flags.String("peers", "", "addresses of other nodes")
	if err := flags.Parse(args); err != nil {
		return err
	}
	cfg.Cluster = clusterID
	cfg.Peers = strings.FieldsFunc(*peers, func(r rune) bool { return r == ',' })
	node, err := replica.Start(ctx, cfg)
	if err != nil {
		return err
	}
	select {
	case <-ctx.Done():
	case <-node.Done():
	}
	stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	return errors.Join(node.Err(), node.Stop(stopCtx))
}

// member is one node process, running or not.
type member struct {
	name, dir, address string
	bootstrap          bool
	cmd                *exec.Cmd
	ended              chan struct{}
}

// newMember picks an address and a directory for a node.
func newMember(dir, name string) (*member, error) {
	address, err := freeAddress(int(name[0] - 'a'))
	if err != nil {
		return nil, err
	}
	m := &member{name: name, dir: filepath.Join(dir, name), address: address, bootstrap: name == "a"}
	return m, os.MkdirAll(m.dir, 0o700)
}

// freeAddress picks a port below those of outgoing connections, so it stays free while a node is down.
func freeAddress(node int) (address string, err error) {
	for range 20 {
		address = fmt.Sprint("127.0.0.1:", 30_000+500*node+rand.IntN(500))
		var l net.Listener
		if l, err = net.Listen("tcp", address); err == nil {
			return address, l.Close()
		}
	}
	return "", err
}

// start starts the process. peers are the addresses of other nodes.
func (m *member) start(peers []string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	args := []string{nodeCommand, "-dir", m.dir, "-name", m.name, "-listen", m.address, "-peers", strings.Join(peers, ",")}
	if m.bootstrap {
		args = append(args, "-bootstrap")
	}
	m.cmd = exec.Command(self, args...)
	m.cmd.Stderr = os.Stderr
	if _, err := m.cmd.StdinPipe(); err != nil { // see exitWithParent
		return err
	}
	if err := m.cmd.Start(); err != nil {
		return fmt.Errorf("start node %s: %w", m.name, err)
	}
	m.ended = make(chan struct{})
	go func(cmd *exec.Cmd, ended chan struct{}) {
		_ = cmd.Wait()
		close(ended)
	}(m.cmd, m.ended)
	return nil
}

func (m *member) kill() {
	_ = m.cmd.Process.Kill()
	<-m.ended
}

// stop asks the process to end, and kills it when it does not.
func (m *member) stop() {
	_ = m.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-m.ended:
	case <-time.After(15 * time.Second):
		m.kill()
	}
}
