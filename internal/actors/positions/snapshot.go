package positions

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/codec/eventjson"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/lifecycle"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/positionlog"
)

const (
	// snapshotField is the field that contains the JSON of a snapshot.
	snapshotField = "data"
	// maxSnapshotBytes is the room for that JSON in one record.
	maxSnapshotBytes = evtlog.MaxRecordBytes - len(snapshotField) - len(positionlog.FirstField) - evtid.Len
	// maxDeleted is how many deleted groups a snapshot remembers.
	maxDeleted = 100
)

// snapshot contains the positions of all consumer groups of a stream. It is stored as JSON in one
// or more records of the archive. The zero value means that no snapshot has been stored.
type snapshot struct {
	// id is the ID of the snapshot's last record in the positions stream.
	id evtid.ID
	// dropped is true if the snapshot no longer exists, because the stream was deleted.
	dropped bool

	Settings redislog.Settings            `json:"settings,omitzero"`
	Backlogs []recovery.Backlog           `json:"backlogs,omitempty"`
	Expiry   lifecycle.StoredExpiry       `json:"expiry,omitzero"`
	Entities bool                         `json:"entities,omitempty"`
	Groups   map[string]redislog.Position `json:"groups,omitempty"`
	// Deleted maps each recently deleted group to the ID of the first snapshot without the group.
	// If Redis reverts to an older state, a restore uses this map to delete the groups again.
	Deleted map[string]evtid.ID `json:"deleted,omitempty"`
}

// next returns the snapshot that follows s, and whose first record will have the given id.
func (s snapshot) next(id evtid.ID, groups map[string]redislog.Position, deleted []string) snapshot {
	next := snapshot{Groups: groups, Deleted: map[string]evtid.ID{}}
	maps.Copy(next.Deleted, s.Deleted)
	for _, group := range deleted {
		next.Deleted[group] = id
	}
	for group := range groups {
		delete(next.Deleted, group)
	}
	oldestFirst := slices.SortedFunc(maps.Keys(next.Deleted), func(a, b string) int { return next.Deleted[a].Compare(next.Deleted[b]) })
	for _, group := range oldestFirst[:max(len(oldestFirst)-maxDeleted, 0)] {
		delete(next.Deleted, group)
	}
	return next
}

// isAheadOf reports whether Redis has lost a position or a group that the snapshot contains.
func (s snapshot) isAheadOf(current redislog.GroupPositions) bool {
	return current.Version.Less(s.id) || len(current.Lost) > 0
}

// matches reports whether the snapshot contains exactly these positions.
func (s snapshot) matches(groups map[string]redislog.Position) bool {
	return maps.EqualFunc(s.Groups, groups, func(a, b redislog.Position) bool {
		return a.Read == b.Read && a.Paused == b.Paused && a.DelayMS == b.DelayMS && slices.Equal(a.Unfinished, b.Unfinished)
	})
}

// deletedSince returns the groups that were deleted after the given version, and that Redis may
// therefore still contain. A zero version means that Redis was wiped, so any group in Redis is new.
func (s snapshot) deletedSince(version evtid.ID) (groups []string) {
	for group, at := range s.Deleted {
		if !version.IsZero() && version.Less(at) {
			groups = append(groups, group)
		}
	}
	return groups
}

// encode returns the records that store the snapshot, with consecutive IDs starting at first.
//
// Long lists of unfinished records are split over several records, and appending those can fail
// halfway. Each record therefore contains all groups, with each position moved back to before the
// first unfinished record that has not been listed yet. Any prefix of the result is then a valid
// snapshot, which may cause redeliveries but skips nothing.
func (s snapshot) encode(first evtid.ID) (records []evtlog.Record, err error) {
	room, err := s.roomForLists()
	if err != nil {
		return nil, err
	}
	for id := first; ; id = id.Next() {
		part, rest := s.split(room)
		text, err := json.Marshal(part)
		if err != nil {
			return nil, err
		}
		noProgress := part.countUnfinished() == 0 && rest.countUnfinished() > 0
		if len(text) > maxSnapshotBytes || noProgress {
			return nil, fmt.Errorf("the positions of %d groups exceed the limit of %d bytes; delete unused groups", len(s.Groups), maxSnapshotBytes)
		}
		fields := []evtlog.Field{evtlog.F(snapshotField, string(text))}
		if id != first {
			fields = append(fields, evtlog.F(positionlog.FirstField, first.String()))
		}
		records = append(records, evtlog.Record{ID: id, Fields: fields})
		if rest.countUnfinished() == 0 {
			return records, nil
		}
		s = rest
	}
}

// roomForLists returns how many bytes of one record remain for the lists of unfinished records.
func (s snapshot) roomForLists() (int, error) {
	withoutLists, _ := s.split(0)
	text, err := json.Marshal(withoutLists)
	return maxSnapshotBytes - len(text) - len(s.Groups)*len(`,"unfinished":[]`), err
}

// split returns a part whose lists of unfinished records fit into room bytes, and the snapshot without those records.
func (s snapshot) split(room int) (part, rest snapshot) {
	part = snapshot{Settings: s.Settings, Expiry: s.Expiry, Entities: s.Entities, Backlogs: s.Backlogs, Groups: maps.Clone(s.Groups), Deleted: s.Deleted}
	rest = snapshot{Settings: s.Settings, Expiry: s.Expiry, Entities: s.Entities, Backlogs: s.Backlogs, Groups: maps.Clone(s.Groups), Deleted: s.Deleted}
	for group, position := range s.Groups {
		listed := 0
		for _, u := range position.Unfinished {
			text, _ := json.Marshal(u) // encode reports the error
			room -= len(text) + len(",")
			if room < 0 {
				part.Groups[group] = position.Before(u.ID)
				break
			}
			listed++
		}
		position.Unfinished = position.Unfinished[listed:]
		rest.Groups[group] = position
	}
	return part, rest
}

// countUnfinished counts the unfinished records of all groups.
func (s snapshot) countUnfinished() (n int) {
	for _, at := range s.Groups {
		n += len(at.Unfinished)
	}
	return n
}

// decodeSnapshot is the inverse of encode.
func decodeSnapshot(records []evtlog.Record) (s snapshot, err error) {
	for _, r := range records {
		part := snapshot{id: r.ID}
		text, _ := r.Get(snapshotField)
		err := eventjson.Decode(text, &part)
		if eventjson.IsUnknown(err) { // the next snapshot would drop the unknown part
			return snapshot{}, fmt.Errorf("cannot read the settings and group positions in record %s: %w; use the version of evtlog that wrote them", r.ID, err)
		}
		if err != nil {
			return snapshot{}, fmt.Errorf("record %s is not a valid snapshot of group positions: %w", r.ID, err)
		}
		for group, at := range part.Groups {
			at.Unfinished = append(s.Groups[group].Unfinished, at.Unfinished...)
			part.Groups[group] = at
		}
		s = part
	}
	return s, nil
}

// deadLettersPerPage is how many dead letters one command reads.
const deadLettersPerPage = 1000

// unarchivedDeadLetters tracks the dead letters that exist only in Redis. Their original records
// count as unfinished, so that those records are redelivered if Redis loses the dead letters.
type unarchivedDeadLetters struct {
	log   *redislog.Log
	parse func(evtlog.Record) (group string, record redislog.Unfinished, ok bool)

	// list caches the unarchived dead letters up to readThrough. The cache is valid only during
	// epoch.
	list        []deadLetter
	readThrough evtid.ID
	epoch       string
}

type deadLetter struct {
	id     evtid.ID
	group  string
	record redislog.Unfinished
}

// addTo marks the original records of the unarchived dead letters as unfinished in current.Groups.
// A dead letter is written before its record is acknowledged, so reading the dead letters after the
// groups misses no record.
func (u *unarchivedDeadLetters) addTo(ctx context.Context, epoch string, current redislog.GroupPositions) error {
	if len(current.Groups) == 0 {
		return nil
	}
	if u.epoch != epoch {
		u.list, u.readThrough, u.epoch = nil, evtid.ID{}, epoch
	}
	if err := u.update(ctx); err != nil {
		return err
	}
	records := map[string][]redislog.Unfinished{}
	for _, l := range u.list {
		records[l.group] = append(records[l.group], l.record)
	}
	for group, at := range current.Groups {
		current.Groups[group] = at.With(records[group]...)
	}
	return nil
}

// update removes the dead letters that have been archived from the cache, and adds new dead
// letters.
func (u *unarchivedDeadLetters) update(ctx context.Context) error {
	archived, err := u.log.PublishedWatermark(ctx)
	if err != nil {
		return err
	}
	u.list = slices.DeleteFunc(u.list, func(l deadLetter) bool { return !archived.Less(l.id) })
	u.readThrough = evtid.Later(u.readThrough, archived)
	for {
		page, _, err := u.log.Page(ctx, u.readThrough, evtid.Max, deadLettersPerPage)
		if err != nil {
			return err
		}
		for _, r := range page {
			if group, record, ok := u.parse(r); ok {
				u.list = append(u.list, deadLetter{id: r.ID, group: group, record: record})
			}
			u.readThrough = r.ID
		}
		if !wire.PageFull(page, deadLettersPerPage) {
			return nil
		}
	}
}
