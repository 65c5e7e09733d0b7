package client

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"log/slog"
	"time"

	"github.com/evtlog/evtlog/internal/replica/api"
)

// Config configures a [Client]. Only Addresses is required.
type Config struct {
	// Addresses are the nodes, as "host:port". Hosts may be DNS names. Give all of
	// them, so that the client works while some are down.
	Addresses []string
	// Cluster is the name or the id of the cluster that the nodes must belong to.
	// Empty accepts any, and then keeps to the first one that replies.
	Cluster string
	// Token allows to append, and the admin token also to remove members and to
	// transfer the leadership. Empty if the cluster has none.
	Token string
	// TLS is used for every connection; nil means cleartext. [TLS] makes
	// one from files.
	TLS *tls.Config

	// Timeout is how long the archive may give nothing. It bounds Append,
	// Watermark, Remove and Transfer with all their attempts, and in a Read the
	// time without a record. Zero means 10 s. The caller's context may end a call
	// earlier.
	Timeout time.Duration
	// CallTimeout bounds one attempt at one node: a frozen leader costs this much.
	// Zero means 3 s.
	CallTimeout time.Duration

	// Logger gets a line for every attempt that failed, at debug level. nil means slog.Default().
	Logger *slog.Logger
}

func (c Config) withDefaults() Config {
	c.Timeout = cmp.Or(c.Timeout, 10*time.Second)
	c.CallTimeout = cmp.Or(c.CallTimeout, min(3*time.Second, c.Timeout))
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	return c
}

func (c Config) validate() error {
	if len(c.Addresses) == 0 {
		return fmt.Errorf("client: %w: Addresses is empty; name at least one node", api.ErrBadRequest)
	}
	for i, a := range c.Addresses {
		if err := api.CheckHostPort(a); err != nil {
			return fmt.Errorf("client: Addresses[%d]: %w", i, err)
		}
	}
	if c.CallTimeout < 0 || c.Timeout < c.CallTimeout {
		return fmt.Errorf("client: %w: Timeout %s is below CallTimeout %s, or one is negative", api.ErrBadRequest, c.Timeout, c.CallTimeout)
	}
	return nil
}
