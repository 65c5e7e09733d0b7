package segment

import (
	"errors"
	"slices"
	"unicode/utf8"

	"github.com/evtlog/evtlog"
)

// A band is a series of rows within a row group, and consists of one page of each column. Because all
// columns start a new page at the same rows, a read by key can look at a band's keys and then skip
// its other pages without decompressing them.
//
// Parquet's page index could locate the pages too, but fetching the index would cost another request.
type band [columnCount]page

// chunks holds the unread pages of each column of a row group.
type chunks [columnCount][]byte

var errColumns = errors.New("the columns are inconsistent")

func (c *chunks) hasPages() bool {
	return slices.ContainsFunc(c[:], func(chunk []byte) bool { return len(chunk) > 0 })
}

// cutBand removes the first page of each column.
func (c *chunks) cutBand() (b band, err error) {
	for column := range c {
		b[column], c[column], err = cutPage(c[column])
		if err != nil {
			return b, err
		}
		if b[column].rows != b[0].rows {
			return b, errColumns
		}
	}
	return b, nil
}

// A bandReader decodes the records that match a query.
type bandReader struct {
	query Query
	pages pageReader
	// values is reused for each band.
	values columns
}

// appendGroup appends the matching records of a row group.
func (r *bandReader) appendGroup(records []evtlog.Record, group chunks) ([]evtlog.Record, error) {
	for more := true; more && group.hasPages(); {
		b, err := group.cutBand()
		if err != nil {
			return nil, err
		}
		if err := r.decode(&b, columnKey); err != nil {
			return nil, err
		}
		here, later := r.query.locate(r.values[columnKey])
		more = later
		if !here {
			continue
		}
		if err := r.decode(&b, columnID, columnType, columnData, columnName, columnValue, columnRaw, columnLayout); err != nil {
			return nil, err
		}
		unread := r.values
		records, err = unread.appendRecords(records, r.query)
		if err != nil {
			return nil, err
		}
	}
	return records, nil
}

// decode replaces the values of the given columns with those of a band.
func (r *bandReader) decode(b *band, columns ...int) (err error) {
	for _, column := range columns {
		r.values[column], err = r.pages.appendPage(r.values[column][:0], b[column])
		if err != nil {
			return err
		}
	}
	return nil
}

// locate reports whether a band with the given ascending keys can contain a matching record, and
// whether a later band of its row group can.
func (q Query) locate(keys []string) (here, later bool) {
	if q.Keys == nil {
		return true, true
	}
	for key := range q.Keys {
		if key == "" || !utf8.ValidString(key) { // the key column is null for these keys
			return true, true
		}
		_, found := slices.BinarySearch(keys, key)
		here = here || found
		later = later || len(keys) == 0 || keys[len(keys)-1] <= key
	}
	return here, later
}
