package server

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/evtlog/evtlog/runtime"
)

// Durability is a [runtime.Durability] that is written as "commit" or "batch:N". The zero value is the
// default: commit with the in-process Redis, and otherwise archiving once a second.
type Durability runtime.Durability

// UnmarshalText implements encoding.TextUnmarshaler. The error does not quote the text, which may be a misplaced secret.
func (d *Durability) UnmarshalText(text []byte) error {
	count, isBatch := strings.CutPrefix(string(text), "batch:")
	records, err := strconv.Atoi(count)
	switch {
	case string(text) == "commit":
		*d = Durability(runtime.Commit)
	case isBatch && err == nil && records > 0:
		*d = Durability(runtime.Batch(records))
	default:
		return errors.New("unknown durability; use commit, or batch:N with a positive number of records, such as batch:100")
	}
	return nil
}

func (d Durability) waitsForArchive() bool { return runtime.Durability(d) == runtime.Commit }

func (d Durability) describe() string {
	switch {
	case d.waitsForArchive():
		return "durability commit: an append is acknowledged once it is archived"
	case d == 0:
		return "default durability: an append is acknowledged once it is in Redis, and archived about a second later"
	}
	return fmt.Sprintf("durability batch:%d: an append is acknowledged once it is in Redis, and archived with its batch", d)
}
