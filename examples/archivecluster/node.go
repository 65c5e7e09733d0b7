package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/internal/child"
	"github.com/evtlog/evtlog/internal/freeport"
)

// nodeVerb as first argument makes this program a node.
const nodeVerb = "node"

// clusterID names the cluster of the example.
const clusterID = "example"

// runNode is the body of a node process. args are its directory, name, address and peers.
func runNode(ctx context.Context, args []string) error {
	node, err := replica.Start(ctx, replica.Config{
		Cluster: clusterID, Dir: args[0], Name: args[1], Listen: args[2], Peers: args[3:], Bootstrap: args[1] == "a",
	})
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
	*child.Process     // nil before the first start
}

// newMember picks an address and a directory for a node.
func newMember(dir, name string) (*member, error) {
	address, err := freeport.Address()
	if err != nil {
		return nil, err
	}
	m := &member{name: name, dir: filepath.Join(dir, name), address: address}
	return m, os.MkdirAll(m.dir, 0o700)
}

// start starts the process. peers are the addresses of other nodes.
func (m *member) start(peers []string) (err error) {
	m.Process, err = child.Start(child.Self(append([]string{nodeVerb, m.dir, m.name, m.address}, peers...)...), nil)
	return err
}
