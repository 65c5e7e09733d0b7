package logreader

import (
	"context"
	"fmt"
	"iter"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

const (
	// PageBytes is the [Footprint] at which a page is full.
	PageBytes = 1 << 20
	// PageRecords is the number of records at which a page is full.
	PageRecords = 1000
	// FieldBytes is the memory of a field without its name and value.
	FieldBytes = 32
)

// Footprint returns the memory that the fields of a record take.
func Footprint(r evtlog.Record) int { return evtlog.Size(r.Fields) + FieldBytes*len(r.Fields) }

// PageFull reports whether a page with this number of records and this Footprint is full.
func PageFull(records, bytes int) bool { return records >= PageRecords || bytes >= PageBytes }

// Page is a batch of consecutive records. runtime.Page documents the fields.
type Page struct {
	Records  []evtlog.Record
	UpToDate bool
}

// NextPage returns the first result of [Reader.Pages].
func (r *Reader) NextPage(ctx context.Context, key string, after evtid.ID) (page Page, err error) {
	for page, err = range r.Pages(ctx, key, after) {
		break
	}
	return page, err
}

// Pages yields the records after an ID: those of a key, or all if key is "". Only the last page is
// UpToDate; it may be empty. An error ends the sequence.
func (r *Reader) Pages(ctx context.Context, key string, after evtid.ID) iter.Seq2[Page, error] {
	return func(yield func(Page, error) bool) {
		var page Page
		size, cursor := 0, after
		for rec, err := range r.ReadVisible(ctx, key, evtlog.Window{After: after}) {
			if err != nil {
				if len(page.Records) == 0 || yield(page, nil) {
					yield(Page{}, err)
				}
				return
			}
			cursor = rec.ID
			page.Records = append(page.Records, rec)
			size += Footprint(rec)
			if !PageFull(len(page.Records), size) {
				continue
			}
			if !yield(page, nil) {
				return
			}
			page, size = Page{}, 0
		}
		if cursor == after {
			if err := r.checkEnd(ctx, cursor); err != nil {
				yield(Page{}, err)
				return
			}
		}
		page.UpToDate = true
		yield(page, nil)
	}
}

// checkEnd returns a *evtlog.BeyondEndError if the log ends below the cursor. The archive is
// asked only if Redis does not reach the cursor.
func (r *Reader) checkEnd(ctx context.Context, cursor evtid.ID) error {
	last, state, err := r.End(ctx)
	if err != nil {
		return err
	}
	if !last.Less(cursor) {
		return nil
	}
	if state.Settings.Commit {
		last = state.Published // the caller continues there, so it must be an archived record
	}
	var watermark evtid.ID
	if r.arch != nil {
		watermark, err = r.arch.Watermark(ctx, r.stream)
	}
	if err != nil {
		return fmt.Errorf("cannot follow %s: Redis ends at %q, before position %s, and the archive's watermark is unavailable: %w", r.stream, last, cursor, err)
	}
	if !watermark.Less(cursor) {
		return nil
	}
	return &evtlog.BeyondEndError{Stream: r.stream, Cursor: cursor, Last: last, Watermark: watermark}
}
