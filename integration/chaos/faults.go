package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/sharedclock"
)

// fault breaks a part of the system, and repairs it before it returns.
type fault struct {
	name string
	// needs reports whether the system can have this fault. nil means that any system can.
	needs func(setup) bool
	// do injects the fault and records its target in the entry. If Redis may lose data, do sets
	// Since, which means that unarchived records acknowledged after that time may be lost. If it
	// also sets To, only records up to that ID are affected.
	do func(context.Context, *runner, *entry) error
}

// faults are the general faults. Those that are listed here never overlap with another fault.
var faults = slices.Concat(companionFaults, redisFaults, []fault{
	{"restart a process while Redis is full", hasServer, restartWhileFull},
	{"damage an archive node's files", hasNodes, damageNode},
	{damagingSnapshots, hasDirectory, damageSnapshots},
})

// companionFaults leave Redis alone, so they can run concurrently with one of redisFaults.
var companionFaults = []fault{
	{"kill a process", nil, killProcess},
	{"freeze a process", nil, freezeProcess},
	{"cut connections", hasServer, network(time.Second, cutConnections)},
	{"cut in the middle of a command", hasServer, network(time.Second, cutInCommand)},
	{"cut in the middle of a reply", hasServer, network(time.Second, cutInReply)},
	{"swallow replies", hasServer, network(time.Second, swallowReplies)},
	{"half-open connections", hasServer, network(5*time.Second, silence)},
	{"connections that pass on a few bytes at a time", hasServer, network(3*time.Second, trickle)},
	{"slow connections", hasServer, network(3*time.Second, delay)},
	{"cut off an archive node", hasNodes, isolateNode},
	{"a full disk under the archive", hasDisk, fillDisk},
}

// redisFaults affect only Redis, and do not wait for any other process.
var redisFaults = []fault{
	{"freeze Redis", hasServer, freezeRedis},
	{killingRedis, hasServer, killRedis},
	{"Redis returns as it was", keepsFiles, returnOlder},
	{"fail over to a replica that lags", hasServer, failOver},
	{deleting, hasServer, deleteStream},
	{"FLUSHALL", hasServer, flushAll},
	{"Redis at its memory limit", hasServer, memoryLimit},
	{"logins are rejected", hasServer, rejectLogins},
	{trimming, allowsTrims, foreignTrim},
	{"delete the index of keys and the scripts", hasServer, dropDerived},
	{clockJump, hasClock, shiftClock},
}

// outages are faults that last until the workers' health reports them. A random schedule contains
// at most one, because an outage takes as long as five other faults.
var outages = []fault{
	{"Redis is down for a long time", hasServer, redisOutage},
	{"the archive is down for a long time", hasNodes, archiveOutage},
	{"the bucket is down for a long time", nil, longBucketOutage},
}

// theArchive is the target of faults in the nodes, the disk and the bucket. They affect every
// process that uses the archive.
const theArchive = "archive"

// An outage stores one of these values in its entry's Group, to state how many workers must report
// it.
const (
	allKnow = "all know"
	oneKnow = "one knows"
)

// The names of the faults that the checker looks for.
const (
	deleting          = "delete the stream"
	trimming          = "another program trims"
	killingRedis      = "kill Redis"
	stopping          = "stop a process cleanly"
	damagingSnapshots = "damage the entity snapshots"
	clockJump         = "the clock of Redis jumps"
)

// setup is what decides which faults are possible: the plan of a seed, and what the machine allows.
type setup struct {
	plan
	// mounts is true if this user can mount a small disk, and movesClock if the clock of Redis can be moved.
	mounts, movesClock bool
}

func hasNodes(s setup) bool   { return s.cluster }
func hasDisk(s setup) bool    { return s.mounts }
func hasClock(s setup) bool   { return s.movesClock && hasServer(s) }
func keepsFiles(s setup) bool { return s.persistence != "memory" && hasServer(s) }

// allowsTrims is false with Commit, whose guarantee excludes trims by other Redis clients.
func allowsTrims(s setup) bool { return hasServer(s) && !s.commit }

// randomDuration returns a duration in the range [least, most).
func (s *runner) randomDuration(least, most time.Duration) time.Duration {
	return least + time.Duration(s.random.Int64N(int64(most-least)))
}

func (s *runner) anyWorker(e *entry) *member {
	w := s.workers[s.random.IntN(len(s.workers))]
	e.Body, e.Target = w.name, w.name
	return w
}

func (s *runner) anyNode(e *entry) *node {
	n := s.nodes[s.random.IntN(len(s.nodes))]
	e.Body, e.Target = n.name, theArchive
	return n
}

// anyProcess is a worker or a node of the archive.
func (s *runner) anyProcess(e *entry) *process {
	if n := s.random.IntN(len(s.workers) + len(s.nodes)); n < len(s.nodes) {
		e.Body, e.Target = s.nodes[n].name, theArchive
		return s.nodes[n].process
	}
	return s.anyWorker(e).process
}

func killProcess(ctx context.Context, s *runner, e *entry) error {
	return s.killAndStart(ctx, s.anyProcess(e))
}

func (s *runner) killAndStart(ctx context.Context, p *process) error {
	p.kill()
	pause(ctx, s.randomDuration(0, 2*time.Second))
	return p.start()
}

func freezeProcess(ctx context.Context, s *runner, e *entry) error {
	s.anyProcess(e).freeze(ctx, s.randomDuration(100*time.Millisecond, 5*time.Second))
	return nil
}

// network is a fault between one worker and Redis.
func network(most time.Duration, harm func(*faultproxy.Proxy, *rand.Rand)) func(context.Context, *runner, *entry) error {
	return func(ctx context.Context, s *runner, e *entry) error {
		p := s.anyWorker(e).proxy
		harm(p, s.random)
		pause(ctx, s.randomDuration(most/5, most))
		p.Heal()
		return nil
	}
}

func cutConnections(p *faultproxy.Proxy, _ *rand.Rand) { p.CutAll() }
func cutInCommand(p *faultproxy.Proxy, r *rand.Rand)   { p.CutRequests(r.IntN(20_000)) }
func cutInReply(p *faultproxy.Proxy, r *rand.Rand)     { p.CutReplies(r.IntN(5_000)) }
func swallowReplies(p *faultproxy.Proxy, r *rand.Rand) { p.Swallow(r.IntN(50), 1+r.IntN(3)) }
func silence(p *faultproxy.Proxy, _ *rand.Rand)        { p.Silence(true) }
func trickle(p *faultproxy.Proxy, _ *rand.Rand)        { p.Trickle(true) }
func delay(p *faultproxy.Proxy, r *rand.Rand) {
	p.Delay(time.Duration(5+r.IntN(300)) * time.Millisecond)
}

func freezeRedis(ctx context.Context, s *runner, _ *entry) error {
	s.redis.freeze(ctx, s.randomDuration(100*time.Millisecond, 4*time.Second))
	return nil
}

func killRedis(ctx context.Context, s *runner, e *entry) error {
	s.redis.kill()
	e.Since = survives[s.plan.persistence](s)
	pause(ctx, s.randomDuration(0, time.Second))
	return s.restartRedis(ctx, s.redis.up)
}

// survives maps each persistence mode to the time before which acknowledged records survive a kill
// of Redis, or 0 if all records survive. Only the process is killed, so everything that it has
// written to a file is kept.
var survives = map[string]func(*runner) int64{
	"always":   func(*runner) int64 { return 0 },
	"everysec": func(*runner) int64 { return now() - 2*time.Second.Microseconds() }, // a write may wait so long for an fsync
	"snapshot": func(s *runner) int64 {
		file, err := os.Stat(filepath.Join(s.redis.data, "dump.rdb"))
		if err != nil {
			return everything
		}
		return file.ModTime().Add(-3 * time.Second).UnixMicro() // it took a while to write
	},
	"memory": func(*runner) int64 { return everything },
}

// everything is the value of Since if Redis has lost all records.
const everything = 1

// restartRedis starts Redis with up, and then lets the workers connect to it.
func (s *runner) restartRedis(ctx context.Context, up func(context.Context) error) error {
	for _, w := range s.workers {
		w.proxy.Refuse(true)
		w.proxy.CutAll()
	}
	defer func() {
		for _, w := range s.workers {
			w.proxy.Retarget(s.redis.addr)
			w.proxy.Heal()
		}
	}()
	return up(ctx)
}

// returnOlder restarts Redis with older files: a snapshot, or a truncated append-only file.
func returnOlder(ctx context.Context, s *runner, e *entry) error {
	if err := s.rollBackRedis(e, func() { pause(ctx, s.randomDuration(200*time.Millisecond, 3*time.Second)) }); err != nil {
		return err
	}
	return s.restartRedis(ctx, s.redis.up)
}

// rollBackRedis saves the files of Redis, calls meanwhile, kills Redis and restores the saved
// files.
func (s *runner) rollBackRedis(e *entry, meanwhile func()) error {
	e.Since = now()
	saved := s.redis.data + ".saved"
	if err := copyFiles(saved, s.redis.data); err != nil {
		return fmt.Errorf("copy the files of Redis: %w", err)
	}
	if s.plan.persistence == "snapshot" {
		e.Since = survives["snapshot"](s)
	}
	meanwhile()
	s.redis.kill()
	return errors.Join(os.RemoveAll(s.redis.data), os.Rename(saved, s.redis.data))
}

// failOver promotes a replica that lacks the newest records.
func failOver(ctx context.Context, s *runner, e *entry) error {
	replica, err := s.startReplica(ctx, e)
	if err != nil {
		return err
	}
	replica.freeze(ctx, s.randomDuration(0, 2*time.Second))
	return s.promote(ctx, replica)
}

// startReplica returns a replica that has all records from before e.Since, which it sets.
func (s *runner) startReplica(ctx context.Context, e *entry) (*redisServer, error) {
	_, port, _ := net.SplitHostPort(s.redis.addr)
	s.replicas++
	replica, err := s.newRedis(ctx, fmt.Sprintf("redis-%d", s.replicas))
	if err != nil {
		return nil, err
	}
	e.Since = now()
	if _, err := redisDo(ctx, replica.url(), "REPLICAOF", "127.0.0.1", port); err != nil {
		return nil, err
	}
	return replica, until(ctx, 20*time.Second, "the replica is in step", func() bool {
		return info(ctx, replica.url(), "master_link_status") == "up"
	})
}

// promote kills the primary, and connects the workers to its replica.
func (s *runner) promote(ctx context.Context, replica *redisServer) error {
	s.redis.kill()
	s.redis = replica
	return s.restartRedis(ctx, replica.stopReplicating)
}

func (r *redisServer) stopReplicating(ctx context.Context) error {
	_, err := redisDo(ctx, r.url(), "REPLICAOF", "NO", "ONE")
	return err
}

func deleteStream(ctx context.Context, s *runner, e *entry) error {
	e.Since = everything
	var keys []any
	for _, stream := range allStreams {
		keys = append(keys, keyOf(stream))
	}
	_, err := redisDo(ctx, s.redis.url(), "DEL", keys...)
	return err
}

func flushAll(ctx context.Context, s *runner, e *entry) error {
	e.Since = everything
	_, err := redisDo(ctx, s.redis.url(), "FLUSHALL")
	return err
}

// foreignTrim cuts the streams at a moment of the last three seconds.
func foreignTrim(ctx context.Context, s *runner, e *entry) error {
	at := time.Now().Add(-s.randomDuration(0, 3*time.Second))
	e.Since = everything
	e.To, _ = bounds(at, at)
	for _, stream := range allStreams {
		if _, err := redisDo(ctx, s.redis.url(), "XTRIM", keyOf(stream), "MINID", e.To.Next().Entry()); err != nil {
			return err
		}
	}
	return nil
}

func rejectLogins(ctx context.Context, s *runner, _ *entry) error {
	_, errOff := redisDo(ctx, s.redis.url(), "ACL", "SETUSER", user, "off")
	_, errKill := redisDo(ctx, s.redis.url(), "CLIENT", "KILL", "USER", user)
	pause(ctx, s.randomDuration(time.Second, 5*time.Second))
	_, errOn := redisDo(ctx, s.redis.url(), "ACL", "SETUSER", user, "on")
	return errors.Join(errOff, errKill, errOn)
}

func memoryLimit(ctx context.Context, s *runner, _ *entry) error {
	return s.whileFull(ctx, func() error { return nil })
}

// restartWhileFull keeps Redis full until a worker has started again.
func restartWhileFull(ctx context.Context, s *runner, e *entry) error {
	return s.whileFull(ctx, func() error {
		w := s.anyWorker(e)
		e.Target = ""
		w.kill()
		if err := w.start(); err != nil {
			return err
		}
		return s.awaitWorkers(ctx, "has started while Redis is full", func(w *member) bool { return s.hasReported(w, started) })
	})
}

// whileFull holds Redis above its memory limit during f, and for some seconds more.
func (s *runner) whileFull(ctx context.Context, f func() error) error {
	if _, err := redisDo(ctx, s.redis.url(), "CONFIG", "SET", "maxmemory", "1"); err != nil {
		return err
	}
	if err := f(); err != nil {
		return err
	}
	pause(ctx, s.randomDuration(500*time.Millisecond, 6*time.Second))
	_, err := redisDo(ctx, s.redis.url(), "CONFIG", "SET", "maxmemory", "0")
	return err
}

// isolateNode blocks the traffic from the other nodes to one node.
func isolateNode(ctx context.Context, s *runner, e *entry) error {
	n := s.anyNode(e)
	n.proxy.Silence(true)
	pause(ctx, s.randomDuration(time.Second, 5*time.Second))
	n.proxy.Heal()
	return nil
}

// damageNode changes a few bytes in a file of a node. It is always the same node, so that the
// others have an undamaged copy. The node may meet the damage at any later time.
func damageNode(ctx context.Context, s *runner, e *entry) error {
	n := s.nodes[2]
	e.Target = theArchive
	n.kill()
	n.mu.Lock()
	n.repair = n.moveDamagedFiles
	n.mu.Unlock()
	defer func() { pause(ctx, time.Second) }()
	files, err := filepath.Glob(filepath.Join(n.dir, "*.db"))
	if err != nil {
		return errors.Join(err, n.start())
	}
	if len(files) == 0 {
		return n.start()
	}
	e.Body = files[s.random.IntN(len(files))]
	data, err := os.ReadFile(e.Body)
	if err != nil {
		return err
	}
	for range 1 + s.random.IntN(20) {
		data[s.random.IntN(len(data))]++
	}
	return errors.Join(os.WriteFile(e.Body, data, 0o600), n.start())
}

// moveDamagedFiles acts as the operator of a node that has exited because of damaged files. It
// moves the files aside, so that the node can rejoin.
func (n *node) moveDamagedFiles(exitCode int) bool {
	const damaged = 6
	if exitCode != damaged {
		return false
	}
	n.repair = nil // new files must not be damaged
	n.runner.history.add(entry{Ended: now(), By: "chaos", What: noted, Target: theArchive, Text: n.name + " has ended with damaged files, and joins again"})
	return os.Rename(n.dir, fmt.Sprintf("%s.damaged-%d", n.dir, n.n)) == nil
}

// smallDisk mounts a small disk for a directory, if this user can.
func (s *runner) smallDisk(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if !s.mounts {
		return nil
	}
	unmount, err := mount(dir)
	if err != nil {
		return err
	}
	s.disk = dir
	s.cleanup = append(s.cleanup, unmount)
	return nil
}

// mount mounts a small disk, which only root can do.
func mount(dir string) (unmount func(), err error) {
	if out, err := exec.Command("mount", "-t", "tmpfs", "-o", "size=160m", "tmpfs", dir).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("mount a small disk at %s: %w: %s", dir, err, out)
	}
	return func() { _ = exec.Command("umount", "-l", dir).Run() }, nil
}

func fillDisk(ctx context.Context, s *runner, e *entry) error {
	e.Target = theArchive
	filler, err := os.Create(filepath.Join(s.disk, "filler"))
	if err != nil {
		return err
	}
	for err == nil {
		_, err = filler.Write(make([]byte, 1<<20))
	}
	pause(ctx, s.randomDuration(time.Second, 4*time.Second))
	return errors.Join(filler.Close(), os.Remove(filler.Name()))
}

// shiftClock moves the clock of Redis by seconds or by an hour, and back.
func shiftClock(ctx context.Context, s *runner, e *entry) error {
	leap := []time.Duration{-5 * time.Second, 5 * time.Second, -time.Hour, time.Hour}[s.random.IntN(4)]
	e.Body = leap.String()
	if err := s.setClock(leap); err != nil {
		return err
	}
	pause(ctx, s.randomDuration(time.Second, 4*time.Second))
	return s.setClock(0)
}

// setClock writes what testdata/clock.c adds to the time.
func (s *runner) setClock(offset time.Duration) error { return sharedclock.Set(s.clock, offset) }

func redisOutage(ctx context.Context, s *runner, e *entry) error {
	e.Group = allKnow
	s.redis.freezeDuring(func() { s.awaitNotice(ctx, e) })
	return nil
}

func archiveOutage(ctx context.Context, s *runner, e *entry) error {
	e.Group, e.Target = oneKnow, theArchive
	for _, n := range s.nodes {
		n.kill()
	}
	s.awaitNotice(ctx, e)
	var errs []error
	for _, n := range s.nodes {
		errs = append(errs, n.start())
	}
	return errors.Join(errs...)
}

// awaitNotice lets an outage last until health reports it, or for half a minute. In a long run it lasts
// at least 15 seconds.
func (s *runner) awaitNotice(ctx context.Context, e *entry) {
	if s.long {
		pause(ctx, 15*time.Second)
	}
	_ = until(ctx, 30*time.Second, "health reports the outage", func() bool { // healthIsTrue checks it
		aware := 0
		for _, w := range s.workers {
			if s.history.last(w.name, condition, unhealthy).Ended > e.Began+second {
				aware++
			}
		}
		return aware == len(s.workers) || aware > 0 && e.Group == oneKnow
	})
}
