package transfers

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/runtime"
)

type fault struct {
	name       string
	needsNodes bool
	inject     func(*runner, context.Context) error
}

var faults = []fault{
	{"kill all workers", false, (*runner).killWorkers},
	{"seek to the start", false, (*runner).seek},
	{"restore a backup", false, (*runner).restore},
	{"kill one worker", true, (*runner).killWorker},
	{"kill an archive node", true, (*runner).killNode},
	{"wipe Redis", true, (*runner).wipeRedis},
	{"lose unarchived causes", true, (*runner).loseCauses},
	{"lose unarchived effects", true, (*runner).loseEffects},
	{"two live primaries", true, (*runner).moveRedis},
}

// faults returns the selected faults that apply to the seed's deployment.
func (c Config) faults() (selected []fault) {
	for _, f := range faults {
		if c.selects(f.name) && (c.hasNodes() || !f.needsNodes) {
			selected = append(selected, f)
		}
	}
	return selected
}

func (c Config) selects(fault string) bool {
	return slices.ContainsFunc(strings.Split(c.Faults, ","), func(text string) bool { return strings.Contains(fault, text) })
}

func (r *runner) pick(processes []*process) *process { return processes[r.random.IntN(len(processes))] }

func (r *runner) killWorkers(ctx context.Context) error { return restart(ctx, r.workers...) }

func (r *runner) killWorker(ctx context.Context) error { return restart(ctx, r.pick(r.workers)) }

func (r *runner) killNode(ctx context.Context) error { return restart(ctx, r.pick(r.nodes)) }

func (r *runner) wipeRedis(ctx context.Context) error { return restart(ctx, r.redis) }

func (r *runner) loseCauses(ctx context.Context) error { return r.wipeDuring(ctx, stallCauses) }

func (r *runner) loseEffects(ctx context.Context) error { return r.wipeDuring(ctx, stallEffects) }

// stallDuration is long enough for the other streams and the group's position to be archived.
const stallDuration = 2 * time.Second

// wipeDuring wipes Redis while the archiving of some streams is stalled. Either the workers are killed
// too, or the stalled writes reach the archive after the wipe.
func (r *runner) wipeDuring(ctx context.Context, stall request) error {
	if err := r.tellWorkers(ctx, stall); err != nil {
		return err
	}
	pause(ctx, stallDuration)
	if r.random.IntN(3) == 0 {
		return restart(ctx, append([]*process{r.redis}, r.workers...)...)
	}
	if err := r.wipeRedis(ctx); err != nil {
		return err
	}
	pause(ctx, time.Duration(r.random.Int64N(int64(time.Second)))) // the writes arrive before, during or after the recovery
	return r.tellWorkers(ctx, endStall)
}

// overlapDuration is how long two Redis servers are in use during a move.
const overlapDuration = 4 * time.Second

// moveRedis moves the workers to a new Redis one at a time, as a rolling deployment would.
func (r *runner) moveRedis(ctx context.Context) error {
	old := r.redis
	defer old.kill()
	if err := advanceIDs(ctx, r.job.Redis); err != nil {
		return err
	}
	if err := r.startRedis(ctx); err != nil {
		return err
	}
	// The worker that connected to the old Redis first moves last, so both servers lease the same writer number.
	slices.Reverse(r.workers)
	if err := r.reconfigure(ctx, r.workers[0]); err != nil {
		return err
	}
	pause(ctx, overlapDuration)
	return r.reconfigure(ctx, r.workers[1])
}

// advanceIDs appends a record without a key and ahead of the clock, as a client with a fast clock would. Each
// ID then follows directly on the previous one, so writers with equal numbers often generate equal IDs.
func advanceIDs(ctx context.Context, url string) error {
	conn, err := redis.DialURLContext(ctx, url)
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = conn.Do("XADD", transferStream.Key(), time.Now().Add(2*overlapDuration).UnixMilli(), "data", "{}")
	return err
}

// seek redelivers every record. It first checks that no effect is missing, because the seek would repair that.
func (r *runner) seek(ctx context.Context) error {
	if err := r.awaitBooked(ctx); err != nil {
		return err
	}
	var report runtime.SeekReport
	err := r.pick(r.workers).call(ctx, rewindGroup, &report)
	r.result.Rewound += report.RedeliveredRecords
	return err
}

// backupsPerRestore is the number of backups that are checked for each restore, which takes much longer.
const backupsPerRestore = 3

// restore takes backups under load, and continues with a new deployment from the last of them.
func (r *runner) restore(ctx context.Context) (err error) {
	var saved savedState
	for range backupsPerRestore {
		saved, err = r.backUp(ctx)
		if err != nil {
			return err
		}
		if err := saved.check(ctx); err != nil {
			return err
		}
	}
	r.stop()
	r.result.Restores++
	return r.deploy(ctx, saved)
}

// backUp replaces the deployment's previous backup.
func (d *deployment) backUp(ctx context.Context) (saved savedState, err error) {
	saved.dir = filepath.Join(d.dir, "backup")
	if err := os.RemoveAll(saved.dir); err != nil {
		return saved, err
	}
	saved.acknowledged, err = d.acknowledged()
	if err != nil {
		return saved, err
	}
	return saved, d.command(ctx, "backup", "--to", saved.dir)
}

// check applies the rules to the records of a backup. A position that is ahead of its effects shows
// only after the restore, as a missing effect.
func (s savedState) check(ctx context.Context) error {
	dir, err := datadir.OpenBackup(ctx, datadir.Dir(s.dir), nil)
	if err != nil {
		return err
	}
	defer dir.Close()
	tiered, err := backup.Store{Archive: dir.File(), Bucket: dir.Bucket()}.Tiered()
	if err != nil {
		return err
	}
	l, err := readLedger(ctx, tiered)
	if err != nil {
		return fmt.Errorf("cannot read backup %s: %w", s.dir, err)
	}
	if err := l.checkSafe(s.acknowledged); err != nil {
		return violation(BackupConsistent, "%s: %v", s.dir, err)
	}
	return nil
}
