package positions

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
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

// snapshot contains the positions of all groups. The zero value is that of an archive without any.
type snapshot struct {
	// id is that of the snapshot's last record in the positions stream.
	id     evtid.ID
	Groups map[string]redislog.Position `json:"groups,omitempty"`
	// Deleted has, for the groups that were deleted last, the first snapshot without them. An old
	// copy of Redis still has these groups.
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

// has reports whether the snapshot has exactly these positions.
func (s snapshot) has(groups map[string]redislog.Position) bool {
	return maps.EqualFunc(s.Groups, groups, func(a, b redislog.Position) bool {
		return a.Read == b.Read && a.Paused == b.Paused && a.DelayMS == b.DelayMS && slices.Equal(a.Unfinished, b.Unfinished)
	})
}

// deletedSince returns the groups that a Redis with this stamp may still have. A Redis without a
// stamp was wiped, so its groups are new.
func (s snapshot) deletedSince(stamp evtid.ID) (groups []string) {
	for group, at := range s.Deleted {
		if !stamp.IsZero() && stamp.Less(at) {
			groups = append(groups, group)
		}
	}
	return groups
}

// encode returns the records of the snapshot, with consecutive ids from first.
//
// An append of several records can fail halfway. Therefore each record contains all groups, at positions
// that end before the unfinished records that are still to be listed. Any prefix of the result is then
// a valid snapshot, which causes redeliveries but skips nothing.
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
		if len(text) > maxSnapshotBytes || part.unfinished() == 0 && rest.unfinished() > 0 {
			return nil, fmt.Errorf("the positions of %d groups exceed the %d bytes of a record; delete unused groups", len(s.Groups), maxSnapshotBytes)
		}
		fields := []evtlog.Field{evtlog.F(snapshotField, string(text))}
		if id != first {
			fields = append(fields, evtlog.F(positionlog.FirstField, first.String()))
		}
		records = append(records, evtlog.Record{ID: id, Fields: fields})
		if rest.unfinished() == 0 {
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
	part = snapshot{Groups: maps.Clone(s.Groups), Deleted: s.Deleted}
	rest = snapshot{Groups: maps.Clone(s.Groups), Deleted: s.Deleted}
	for group, at := range s.Groups {
		listed := 0
		for _, u := range at.Unfinished {
			text, _ := json.Marshal(u) // encode reports the error
			room -= len(text) + len(",")
			if room < 0 {
				part.Groups[group] = at.Before(u.ID)
				break
			}
			listed++
		}
		at.Unfinished = at.Unfinished[listed:]
		rest.Groups[group] = at
	}
	return part, rest
}

// unfinished counts the unfinished records of all groups.
func (s snapshot) unfinished() (n int) {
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
		if err := json.Unmarshal([]byte(text), &part); err != nil {
			return snapshot{}, fmt.Errorf("record %s is not a snapshot of positions: %w", r.ID, err)
		}
		for group, at := range part.Groups {
			at.Unfinished = append(s.Groups[group].Unfinished, at.Unfinished...)
			part.Groups[group] = at
		}
		s = part
	}
	return s, nil
}

// lettersPerPage is how many dead letters one command reads.
const lettersPerPage = 1000

// unarchivedLetters follows the dead letters that only Redis has. Their records count as unfinished,
// because a loss of Redis would take the letters.
type unarchivedLetters struct {
	log   *redislog.Log
	parse func(evtlog.Record) (group string, record redislog.Unfinished, ok bool)

	// list has the letters up to read, as Redis had them in this epoch.
	list  []letter
	read  evtid.ID
	epoch string
}

type letter struct {
	id     evtid.ID
	group  string
	record redislog.Unfinished
}

// addTo adds the records of the letters to now.Groups. A letter is stored before its record is
// acknowledged, so a read after that of the groups misses none.
func (u *unarchivedLetters) addTo(ctx context.Context, now redislog.GroupPositions) error {
	if len(now.Groups) == 0 {
		return nil
	}
	if u.epoch != now.Version.Epoch {
		u.list, u.read, u.epoch = nil, evtid.ID{}, now.Version.Epoch
	}
	if err := u.update(ctx); err != nil {
		return err
	}
	records := map[string][]redislog.Unfinished{}
	for _, l := range u.list {
		records[l.group] = append(records[l.group], l.record)
	}
	for group, at := range now.Groups {
		now.Groups[group] = at.With(records[group]...)
	}
	return nil
}

// update forgets the letters that are archived by now, and reads the new ones.
func (u *unarchivedLetters) update(ctx context.Context) error {
	archived, err := u.log.PublishedWatermark(ctx)
	if err != nil {
		return err
	}
	u.list = slices.DeleteFunc(u.list, func(l letter) bool { return !archived.Less(l.id) })
	u.read = evtid.Later(u.read, archived)
	for {
		page, _, err := u.log.Page(ctx, u.read, evtid.Max, lettersPerPage)
		if err != nil {
			return err
		}
		for _, r := range page {
			if group, record, ok := u.parse(r); ok {
				u.list = append(u.list, letter{id: r.ID, group: group, record: record})
			}
			u.read = r.ID
		}
		if !wire.PageFull(page, lettersPerPage) {
			return nil
		}
	}
}
