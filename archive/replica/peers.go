package replica

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/evtlog/evtlog/internal/logfile"
	"github.com/evtlog/evtlog/internal/replica/api"
)

// A node keeps the addresses of the other members in a file that outlives its member. Without
// it, a founder that has deleted its damaged files would know no peer, and found a second cluster.

// loadPeers reads the remembered addresses. It skips damaged ones.
func (n *Node) loadPeers() error {
	text, err := os.ReadFile(n.path(peersFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("replica: %w", err)
	}
	n.remembered.Store(new(slices.DeleteFunc(strings.Fields(string(text)), func(a string) bool { return api.CheckHostPort(a) != nil })))
	return nil
}

// rememberPeers stores the addresses of the other members, if there are any and they have changed.
func (n *Node) rememberPeers(addresses []string) error {
	// A node that reads the log again meets its own former member.
	addresses = slices.DeleteFunc(addresses, func(a string) bool { return a == n.address })
	if known := n.remembered.Load(); len(addresses) == 0 || known != nil && slices.Equal(*known, addresses) {
		return nil
	}
	f, err := os.OpenFile(n.path(peersFile+".part"), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("replica: %w", err)
	}
	_, err = fmt.Fprintln(f, strings.Join(addresses, "\n"))
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = logfile.Rename(f.Name(), n.path(peersFile))
	}
	if err != nil {
		return fmt.Errorf("replica: %w", err)
	}
	n.remembered.Store(&addresses)
	return nil
}

// joinConfig returns the settings with which the node finds its cluster. A node that remembers
// other members asks them too, and founds no cluster.
func (n *Node) joinConfig() Config {
	cfg := n.cfg
	if known := n.remembered.Load(); known != nil {
		others := slices.DeleteFunc(slices.Clone(*known), func(a string) bool { return slices.Contains(cfg.Peers, a) })
		cfg.Bootstrap, cfg.Peers = false, slices.Concat(cfg.Peers, others)
	}
	return cfg
}
