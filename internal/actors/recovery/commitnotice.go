package recovery

import (
	"context"
	"time"

	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// CommitNotice is how long a consumer may rely on having found a stream ready and without Commit
// durability. It works like a read lease, and saves the consumer a check after each read.
const CommitNotice = time.Second

// giveCommitNotice keeps the stream from becoming ready for [CommitNotice] if this recovery enables
// Commit. Every consumer then checks the settings again before it delivers a record that was appended
// with Commit. Consumers of a stream without stored settings check after each read anyway.
func (p *procedure) giveCommitNotice(ctx context.Context) error {
	before := storedSettings(p.state, p.archived)
	enablesCommit := before.Archive != "" && !before.Commit && p.settings.Commit
	if !enablesCommit || p.cfg.OnlyWriter {
		return nil
	}
	return supervise.Wait(ctx, CommitNotice)
}
