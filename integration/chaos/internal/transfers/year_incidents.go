package transfers

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gomodule/redigo/redis"
)

// incident is something that happens to the bank. It can last for days, during which traffic and deployments continue.
type incident struct {
	name string
	// restores limits the incident to the first half of the year, because new files would hide the growth of the disk.
	restores bool
	cause    func(*year, context.Context) error
}

var incidents = []incident{
	{"outage", false, (*year).outage},
	{"stopped consumers", false, (*year).stopConsumers},
	{"mistaken append", false, (*year).appendByMistake},
	{"erasure and crash", false, (*year).eraseAndCrash},
	{"restore a backup", true, (*year).restoreBackup},
	{"restore with the bucket", true, (*year).restoreWithBucket},
}

// causeIncidents causes each selected incident once, in random order.
func (y *year) causeIncidents(round int) step {
	return func(ctx context.Context) error {
		for _, i := range y.random.Perm(len(incidents)) {
			next := incidents[i]
			if !y.cfg.selects(next.name) || next.restores && round >= rounds/2 {
				continue
			}
			y.log.Info(next.name)
			y.result.Incidents++
			cause := func(ctx context.Context) error { return next.cause(y, ctx) }
			if err := inOrder(ctx, cause, y.liveFor(1), y.auditAll); err != nil {
				return fmt.Errorf("%s: %w", next.name, err)
			}
		}
		return nil
	}
}

// outageDuration exceeds every window, lease and lifetime in evtlog's default settings.
const outageDuration = 40 * day

// outage kills all processes, and starts them much later with an empty Redis.
func (y *year) outage(ctx context.Context) error {
	y.stop()
	if err := y.skip(outageDuration); err != nil {
		return err
	}
	y.model.postponeRemovals(y.now())
	return restart(ctx, y.all...)
}

// stopConsumers leaves the group without consumers for longer than finished payments are kept.
func (y *year) stopConsumers(ctx context.Context) error {
	y.job.NoBooking = true
	if err := inOrder(ctx, y.askAll(stopRuntime), y.startWorkers, y.liveFor(int(longDelay/day))); err != nil {
		return err
	}
	y.job.NoBooking = false
	return inOrder(ctx, y.askAll(stopRuntime), y.startWorkers, y.retryUnblocked, y.audit)
}

// startWorkers replaces all workers with workers that have the current job.
func (y *year) startWorkers(ctx context.Context) error {
	return concurrently(len(y.workers), func(i int) error {
		y.running[i] = y.job.Release
		return y.reconfigure(ctx, y.workers[i])
	})
}

// appendByMistake tries to append a record that no release can decode to an account, and then forces the append.
func (y *year) appendByMistake(ctx context.Context) error {
	victim := y.anyAccount()
	var rejected bool
	if err := y.ask(ctx, y.anyWorker(), appendDirectly, arguments{Account: victim}, &rejected); err != nil {
		return err
	}
	if !rejected {
		return violation(MistakeRejected, "a record was appended to %s", victim.Key)
	}
	y.model.addRecord(victim, 0, 0)
	return y.anyWorker().callWith(ctx, forceAppend, arguments{Account: victim}, nil)
}

// eraseAndCrash erases an account, and then kills Redis. A real Redis restarts with a snapshot from before the erasure.
func (y *year) eraseAndCrash(ctx context.Context) error {
	if !y.cfg.hasNodes() {
		return inOrder(ctx, y.admitGuest, y.eraseGuest, y.startWorkers, y.tryToRevive)
	}
	save := func(ctx context.Context) error {
		_, err := y.askRedis(ctx, "SAVE")
		return err
	}
	crash := func(ctx context.Context) error { return restart(ctx, y.redis) }
	if err := inOrder(ctx, y.admitGuest, save, y.eraseGuest, crash, y.tryToRevive, y.auditRedis); err != nil {
		return err
	}
	return os.Remove(filepath.Join(y.dir, "dump.rdb"))
}

// auditRedis looks for the erased account in Redis, from which a group would receive records that reads do not return.
func (y *year) auditRedis(ctx context.Context) error {
	entries, err := y.askRedis(ctx, "XRANGE", y.guest().Branch.Key(), "-", "+")
	if err != nil {
		return err
	}
	if strings.Contains(fmt.Sprintf("%s", entries), y.guest().Key) {
		return violation(ErasedStays, "Redis contains records of %s", y.guest().Key)
	}
	return nil
}

func (d *deployment) askRedis(ctx context.Context, command string, args ...any) (any, error) {
	conn, err := redis.DialURLContext(ctx, d.job.Redis)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return conn.Do(command, args...)
}

// restoreBackup goes back to yesterday's backup, which was taken after an erasure. Nothing else survives.
func (y *year) restoreBackup(ctx context.Context) error {
	if err := inOrder(ctx, y.admitGuest, y.eraseGuest); err != nil {
		return err
	}
	saved, err := y.backUp(ctx)
	if err != nil {
		return err
	}
	yesterday := y.model.clone()
	if err := y.liveFor(1)(ctx); err != nil {
		return err
	}
	y.model = yesterday
	return y.restore(ctx, saved)
}

// restoreWithBucket restores a backup from before an erasure, of which only the surviving bucket knows.
func (y *year) restoreWithBucket(ctx context.Context) error {
	if err := y.admitGuest(ctx); err != nil {
		return err
	}
	saved, err := y.backUp(ctx)
	if err != nil {
		return err
	}
	if err := inOrder(ctx, y.eraseGuest, y.askAny(upload)); err != nil {
		return err
	}
	saved.bucket = y.bucket()
	return y.restore(ctx, saved)
}

func (y *year) restore(ctx context.Context, saved savedState) error {
	y.result.Counts["restores"]++
	if err := y.install(ctx, saved); err != nil {
		return violation(RestoreWorks, "%v", err)
	}
	y.model.postponeRemovals(y.now())
	return inOrder(ctx, y.retryUnblocked, y.tryToRevive)
}

func (y *year) guest() account { return y.guests[len(y.guests)-1] }

// admitGuest opens an account, and gives it a deposit in the bucket, a recent credit and a deposit that is not yet uploaded.
func (y *year) admitGuest(ctx context.Context) error {
	y.guests = append(y.guests, account{y.anyAccount().Branch, fmt.Sprint("guest-", len(y.guests)+1)})
	if err := y.submit(ctx, y.newDeposit(y.guest()), y.newOrder(y.guest())); err != nil {
		return err
	}
	if err := y.liveFor(2)(ctx); err != nil {
		return err
	}
	return y.submit(ctx, y.newDeposit(y.guest()))
}

func (y *year) eraseGuest(ctx context.Context) error {
	if err := y.ask(ctx, y.anyWorker(), eraseAccount, arguments{Account: y.guest()}, nil); err != nil {
		return err
	}
	y.model.remove(y.guest().Key)
	y.result.Counts["erasures"]++
	return y.eventually(ctx, y.auditStates) // the other worker may return the state for three more seconds
}

// tryToRevive reads the erased accounts, retries their deposits, and redelivers their credits.
func (y *year) tryToRevive(ctx context.Context) error {
	deposits := slices.DeleteFunc(slices.Clone(y.model.receipts), func(r receipt) bool { return !slices.Contains(y.guests, r.Account) })
	retry := func(ctx context.Context) error { return y.retry(ctx, deposits) }
	return inOrder(ctx, y.auditAll, retry, y.askAny(rewindGroup), y.audit)
}
