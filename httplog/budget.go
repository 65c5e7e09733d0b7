package httplog

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"sync/atomic"

	"github.com/evtlog/evtlog/runtime"
)

const (
	// budgetBytes is the size of a budget.
	budgetBytes = 32 << 20
	// smallBody is the largest body that is not counted: its connection takes as much memory. So
	// slow clients that use up a budget do not stop the appends and reads of small records.
	smallBody = 32 << 10
	// framingBytes is more than server-sent events add to a page.
	framingBytes = 512
)

var errBusy = &rejection{http.StatusServiceUnavailable, errors.New("too many large transfers at once; repeat the request later")}

// budget limits the bytes of the bodies that are in memory while clients send or accept them.
type budget struct{ used atomic.Int64 }

// reserve counts a body until release is called. The last body may exceed the budget, so that no
// size is rejected forever.
func (b *budget) reserve(size int64) (release func(), err error) {
	if size <= smallBody {
		return func() {}, nil
	}
	if b.used.Add(size)-size >= budgetBytes {
		b.used.Add(-size)
		return nil, errBusy
	}
	return func() { b.used.Add(-size) }, nil
}

// fit cuts a page to a small body while the budget is used up. It keeps at least one record.
func (b *budget) fit(page runtime.Page, c content) runtime.Page {
	if b.used.Load() < budgetBytes {
		return page
	}
	var body []byte
	for i := range page.Records {
		if body = c.appendTo(body, page.Records[i:i+1]); i > 0 && len(body)+framingBytes > smallBody {
			return runtime.Page{Records: page.Records[:i]}
		}
	}
	return page
}

// readBody returns the body of a POST, which counts towards the budget until release is called.
func (h *Handler) readBody(w http.ResponseWriter, r *http.Request) (body []byte, release func(), err error) {
	in := http.MaxBytesReader(w, r.Body, h.opts.MaxBody)
	if body, err = io.ReadAll(io.LimitReader(in, smallBody+1)); err != nil || len(body) <= smallBody {
		return body, func() {}, bodyError(err)
	}
	size := h.opts.MaxBody
	if r.ContentLength > smallBody {
		size = min(size, r.ContentLength)
	}
	if release, err = h.receiving.reserve(size); err != nil {
		return nil, nil, err
	}
	rest, err := io.ReadAll(in)
	if err != nil {
		release()
		return nil, nil, bodyError(err)
	}
	return append(body, rest...), release, nil
}

// bodyError returns the rejection for an error of reading a body, and nil for nil.
func bodyError(err error) error {
	var tooLarge *http.MaxBytesError
	switch {
	case err == nil:
		return nil
	case errors.As(err, &tooLarge):
		return &rejection{http.StatusRequestEntityTooLarge, fmt.Errorf("the body is too large; send at most %d bytes", tooLarge.Limit)}
	case errors.Is(err, os.ErrDeadlineExceeded):
		return &rejection{http.StatusRequestTimeout, errors.New("the body came too slowly, and nothing was appended; repeat the request")}
	}
	return badRequest("the body is incomplete, and nothing was appended; repeat the request")
}
