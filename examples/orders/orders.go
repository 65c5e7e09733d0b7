package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

var (
	errNoOrder    = errors.New("order not found")
	errBadRequest = errors.New("invalid request")
)

// next maps each order status to the statuses that may follow it.
var next = map[string][]string{"placed": {"paid", "cancelled"}, "paid": {"shipped"}}

// event is a change to an order. Only an order's first event contains the customer and the price.
type event struct {
	Status   string `json:"status"`
	Customer string `json:"customer,omitempty"`
	Cents    int    `json:"cents,omitempty"`
}

// order is the state that results from an order's events. ID is the key of the order's records, and
// Version is the ID of the last record applied.
type order struct {
	ID      string    `json:"id"`
	Version evtlog.ID `json:"version"`
	event
}

// service implements the operations on orders. It needs no locks or cached state, because
// conditional appends resolve concurrent requests.
type service struct{ orders *runtime.Stream }

// place creates an order. request is the client's idempotency key. The order's ID is derived from
// it, so a retry refers to the same order even after evtlog has forgotten the idempotency key.
func (s service) place(ctx context.Context, request string, e event) (order, error) {
	if request == "" || e.Customer == "" || e.Cents <= 0 {
		return order{}, fmt.Errorf("%w: an Idempotency-Key header, a customer and a positive number of cents are required", errBadRequest)
	}
	id := fmt.Sprintf("%.12x", sha256.Sum256(fmt.Appendf(nil, "%q %q", e.Customer, request)))
	e.Status = "placed"
	o, err := s.save(ctx, request, order{ID: id}, e)
	if conflict, ok := errors.AsType[*evtlog.ConflictError](err); ok { // a retry whose idempotency key has expired
		if err := s.orders.WaitArchived(ctx, conflict.Last); err != nil {
			return order{}, err
		}
		return s.load(ctx, id, conflict.Last)
	}
	return o, err
}

// change sets an order's status. It validates the transition against the version that the client
// saw, so that a retry reaches the same decision. It returns evtlog.ErrConflict if another request
// has changed the order since that version.
func (s service) change(ctx context.Context, request, id string, version evtlog.ID, status string) (order, error) {
	o, err := s.load(ctx, id, version)
	if err != nil {
		return o, err
	}
	if o.Version != version {
		return o, fmt.Errorf("%w: the order has no version %q; get the order to find its current version", errBadRequest, version)
	}
	if !slices.Contains(next[o.Status], status) {
		return o, fmt.Errorf("%w: cannot change the status from %q to %q", errBadRequest, o.Status, status)
	}
	return s.save(ctx, request, o, event{Status: status})
}

// save appends e if o is still the order's latest version, and returns the updated order. A retry
// of the same request appends nothing. save returns after the event is on disk.
func (s service) save(ctx context.Context, request string, o order, e event) (order, error) {
	record, err := evtlog.Marshal(e)
	if err != nil {
		return o, err
	}
	precondition := evtlog.Precondition{IfLast: &o.Version, IdempotencyKey: request}
	version, _, err := s.orders.Key(o.ID).AppendAtomic(ctx, precondition, record)
	if err != nil {
		return o, err
	}
	return s.load(ctx, o.ID, version)
}

// load rebuilds an order from its events, up to and including version. The zero ID selects the
// latest version.
func (s service) load(ctx context.Context, id string, version evtlog.ID) (order, error) {
	o := order{ID: id}
	for rec, err := range s.orders.Key(id).Read(ctx, evtlog.Window{To: version}) {
		if err != nil {
			return o, err
		}
		// Unmarshal overwrites only the fields that the event contains.
		if err := rec.Unmarshal(&o.event); err != nil {
			return o, err
		}
		o.Version = rec.ID
	}
	if o.Version.IsZero() {
		return o, errNoOrder
	}
	return o, nil
}
