package server

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/evtlog/evtlog/runtime"
)

// Durability is a [runtime.Durability] that is written as "commit" or "batch:N". The zero value means
// commit if the server has an archive.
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

func (d Durability) isBatch() bool { return d > 0 }

// describe explains the durability of a stream that the server archives.
func (d Durability) describe() string {
	if d.isBatch() {
		return fmt.Sprintf("durability batch:%d: an append is acknowledged once it is in Redis, and archived within about a second", d)
	}
	return "durability commit: an append is acknowledged once it is archived"
}
