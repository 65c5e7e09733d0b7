package evtlogtest

import (
	"context"
	"errors"
	"os"

	"github.com/evtlog/evtlog/internal/devredis"
)

// StartRedis starts an empty Redis for an example or a test with several runtimes: a private
// redis-server, or a stand-in in this process if none is installed. stop ends it and deletes its data.
func StartRedis(ctx context.Context) (url string, stop func(), err error) {
	dir, err := os.MkdirTemp("", "evtlog")
	if err != nil {
		return "", nil, err
	}
	server, err := devredis.Start(ctx, "", dir)
	if err != nil {
		return "", nil, errors.Join(err, os.RemoveAll(dir))
	}
	return server.URL, func() { server.Stop(); _ = os.RemoveAll(dir) }, nil
}
