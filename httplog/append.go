package httplog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"mime"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/recordjson"
	"github.com/evtlog/evtlog/runtime"
)

// appendTimeout is how long an append may take before its outcome is called uncertain.
const appendTimeout = 30 * time.Second

// append answers POST: 204 with the offset behind the records.
func (h *Handler) append(w http.ResponseWriter, r *http.Request, log *runtime.Stream) error {
	if err := checkHeaders(r.Header); err != nil {
		return err
	}
	body, release, err := h.readBody(w, r)
	if err != nil {
		return err
	}
	defer release()
	batch, err := parseBody(body, r.URL.Query())
	if errors.Is(err, recordjson.ErrLongBatch) {
		return &refusal{http.StatusRequestEntityTooLarge, err}
	}
	if err != nil {
		return badRequest("%w", err)
	}
	// A client that goes away does not make the outcome uncertain.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), appendTimeout)
	defer cancel()
	if len(batch) > 1 {
		return appendMany(ctx, w, log, batch)
	}
	id, err := log.Append(ctx, batch[0]...)
	if err != nil && !errors.Is(err, evtlog.ErrNotReplicated) {
		return err
	}
	w.Header().Set("Stream-Next-Offset", id.String())
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// parseBody reads events, or with the parameter "records" the form that a GET returns.
func parseBody(body []byte, query url.Values) ([][]evtlog.Field, error) {
	switch value := query.Get("records"); {
	case recordjson.IsBlank(body):
		return nil, errors.New("the body is empty; send a JSON value")
	case !query.Has("records"):
		return recordjson.ParseBatch(body, recordjson.ParseEvent)
	case value != "" && value != "true" && value != "1":
		return nil, fmt.Errorf("records=%s: write ?records, or leave it out to append events", value)
	}
	return recordjson.ParseBatch(body, recordjson.ParseRecord)
}

// checkHeaders refuses what this server would otherwise ignore. curl -d says that it
// sends a form.
func checkHeaders(head http.Header) error {
	switch media, _, _ := mime.ParseMediaType(head.Get("Content-Type")); {
	case media == "", media == "application/json", strings.HasSuffix(media, "+json"), media == "application/x-www-form-urlencoded":
	default:
		return &refusal{http.StatusConflict, fmt.Errorf("the content type is %s; the stream takes application/json, or a type that ends in +json", media)}
	}
	for _, name := range []string{"Producer-Id", "Producer-Epoch", "Producer-Seq", "Stream-Seq", "Stream-Closed"} {
		if len(head.Values(name)) > 0 {
			return &refusal{http.StatusNotImplemented, fmt.Errorf("the header %s is not supported; send the request without it", name)}
		}
	}
	return nil
}

// receipt is the outcome of one record of an array.
type receipt struct {
	ID    string `json:"id,omitempty"`
	Error string `json:"error,omitempty"`
}

// appendMany appends an array. It is not atomic: if some records were written and
// others were not, the answer is 409 with a receipt for each, because the client must
// not repeat the request.
func appendMany(ctx context.Context, w http.ResponseWriter, log *runtime.Stream, batch [][]evtlog.Field) error {
	receipts, err := log.AppendBatch(ctx, batch)
	if len(receipts) == 0 {
		return err
	}
	answer := make([]receipt, len(receipts))
	written := 0
	for i, r := range receipts {
		if r.Err == nil || errors.Is(r.Err, evtlog.ErrNotReplicated) {
			answer[i].ID = r.ID.String()
			written++
			continue
		}
		answer[i].Error = publicText(r.Err)
		if isUncertain(r.Err) && !isUncertain(err) {
			err = r.Err // 503 would say that nothing was appended
		}
	}
	switch written {
	case 0:
		return err
	case len(batch):
		w.Header().Set("Stream-Next-Offset", answer[len(answer)-1].ID)
		w.WriteHeader(http.StatusNoContent)
		return nil
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusConflict)
	return json.NewEncoder(w).Encode(answer)
}

func isUncertain(err error) bool {
	var uncertain *evtlog.UncertainError
	return errors.As(err, &uncertain)
}
