package transfers

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/demo/devredis"
	"github.com/evtlog/evtlog/internal/testing/freeport"
)

// deployment is one installation of the bank: either a worker with a data directory, or two workers
// with Redis, three archive nodes and a bucket. A restore replaces the whole deployment.
type deployment struct {
	cfg   Config
	dir   string
	abort context.CancelCauseFunc
	job   job

	redis               *process
	nodes, workers, all []*process
}

// savedState is a backup, with the transfers that were acknowledged before the backup began.
type savedState struct {
	dir string
	// bucket is the directory of a bucket that has survived, or "". The new deployment takes it over.
	bucket       string
	acknowledged []string
}

// start starts all processes. It restores from, unless that is the zero value.
func (d *deployment) start(ctx context.Context, from savedState) error {
	if err := os.Mkdir(d.dir, 0o700); err != nil {
		return err
	}
	d.job.Commit, d.job.Receipts = d.cfg.commit(), filepath.Join(d.dir, "receipts")
	if err := os.WriteFile(d.job.Receipts, []byte(strings.Join(from.acknowledged, "\n")+"\n"), 0o600); err != nil {
		return err
	}
	if err := d.startStorage(ctx); err != nil {
		return err
	}
	if from.bucket != "" {
		if err := os.CopyFS(d.bucket(), os.DirFS(from.bucket)); err != nil {
			return err
		}
	}
	if from.dir != "" {
		if err := d.command(ctx, "restore", "--yes", "--from", from.dir); err != nil {
			return err
		}
	}
	if d.cfg.hasNodes() {
		if err := d.startWorker(ctx); err != nil {
			return err
		}
	}
	return d.startWorker(ctx)
}

// bucket returns the directory of the bucket.
func (d *deployment) bucket() string {
	if d.cfg.hasNodes() {
		return d.job.Bucket
	}
	return datadir.Dir(d.job.Dir).History()
}

func (d *deployment) stop() {
	for _, p := range slices.Backward(d.all) {
		p.kill()
	}
}

func (d *deployment) newProcess(name string) (*process, error) {
	address, err := freeport.Address()
	if err != nil {
		return nil, err
	}
	p := &process{address: address, log: filepath.Join(d.dir, name+".log"), abort: d.abort, kill: func() {}}
	d.all = append(d.all, p)
	return p, nil
}

func (d *deployment) startStorage(ctx context.Context) error {
	if !d.cfg.hasNodes() {
		d.job.Dir = filepath.Join(d.dir, "data")
		return nil
	}
	d.job.Bucket = filepath.Join(d.dir, "bucket")
	if err := os.Mkdir(d.job.Bucket, 0o700); err != nil {
		return err
	}
	for _, name := range []string{"node-a", "node-b", "node-c"} {
		if err := d.startNode(ctx, name); err != nil {
			return err
		}
	}
	if err := d.startRedis(ctx); err != nil {
		return err
	}
	return d.awaitVoters(ctx)
}

// startRedis starts a server without persistence, so that every restart loses all data.
func (d *deployment) startRedis(ctx context.Context) (err error) {
	d.redis, err = d.newProcess(fmt.Sprint("redis-", len(d.all)))
	if err != nil {
		return err
	}
	host, port, _ := net.SplitHostPort(d.redis.address)
	d.redis.args = []string{devredis.Binary(), "--bind", host, "--port", port, "--dir", d.dir, "--save", ""}
	if d.cfg.Days > 0 {
		d.redis.env = append([]string{"LD_PRELOAD=" + d.cfg.ClockLibrary}, d.cfg.Env...)
	}
	d.job.Redis = "redis://" + d.redis.address
	return d.redis.start(ctx)
}

func (d *deployment) startNode(ctx context.Context, name string) error {
	p, err := d.newProcess(name)
	if err != nil {
		return err
	}
	join := "--bootstrap"
	if len(d.nodes) > 0 {
		join = "--peers=" + strings.Join(d.job.Nodes, ",")
	}
	p.args = []string{d.cfg.Command, "archive", "serve", "--cluster", "chaos", "--name", name, "--dir", filepath.Join(d.dir, name), "--listen", p.address, join}
	p.env = d.cfg.Env
	d.nodes = append(d.nodes, p)
	d.job.Nodes = append(d.job.Nodes, p.address)
	return p.start(ctx)
}

// awaitVoters waits until all nodes have joined the cluster.
func (d *deployment) awaitVoters(ctx context.Context) error {
	cluster, err := client.New(client.Config{Cluster: "chaos", Addresses: d.job.Nodes})
	if err != nil {
		return err
	}
	defer cluster.Close()
	return await(ctx, func() error {
		status, err := cluster.Status(ctx, d.nodes[0].address)
		if err != nil {
			return err
		}
		voters := slices.DeleteFunc(status.Servers, func(m archive.ClusterMember) bool { return !m.Voter })
		if len(voters) < len(d.nodes) {
			return fmt.Errorf("only %d archive nodes have joined the cluster", len(voters))
		}
		return nil
	})
}

func (d *deployment) startWorker(ctx context.Context) error {
	p, err := d.newProcess(fmt.Sprint("worker-", len(d.workers)+1))
	if err != nil {
		return err
	}
	d.workers = append(d.workers, p)
	return d.reconfigure(ctx, p)
}

// reconfigure starts or restarts a worker with the deployment's current job.
func (d *deployment) reconfigure(ctx context.Context, p *process) error {
	j := d.job
	j.Listen = p.address
	encoded, err := json.Marshal(j)
	if err != nil {
		return err
	}
	p.args = []string{d.cfg.Worker}
	p.env = append([]string{jobEnv + "=" + string(encoded)}, d.cfg.Env...)
	return restart(ctx, p)
}

// command runs the evtlog command on the deployment's storage.
func (d *deployment) command(ctx context.Context, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	storage := []string{"--data", d.job.Dir}
	if d.cfg.hasNodes() {
		storage = []string{"--redis", d.job.Redis, "--nodes", strings.Join(d.job.Nodes, ","), "--cluster", "chaos", "--bucket", d.job.Bucket}
	}
	cmd := exec.CommandContext(ctx, d.cfg.Command, slices.Concat(args, storage)...)
	cmd.Env = append(os.Environ(), d.cfg.Env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("evtlog %s failed: %w: %s", args[0], err, out)
	}
	return nil
}

// tellWorkers sends a request to each worker.
func (d *deployment) tellWorkers(ctx context.Context, r request) error {
	for _, w := range d.workers {
		if err := w.call(ctx, r, nil); err != nil {
			return err
		}
	}
	return nil
}

// acknowledged returns the keys of the transfers that must be in the archive.
func (d *deployment) acknowledged() ([]string, error) {
	receipts, err := os.ReadFile(d.job.Receipts)
	// A write that is in progress, or was interrupted by a kill, can leave part of a key.
	isPartial := func(key string) bool { return len(key) != keyLength }
	return slices.DeleteFunc(strings.Fields(string(receipts)), isPartial), err
}
