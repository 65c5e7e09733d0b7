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
	errNoOrder    = errors.New("there is no such order")
	errBadRequest = errors.New("bad request")
)

// next lists the statuses that may follow a status.
var next = map[string][]string{"placed": {"paid", "cancelled"}, "paid": {"shipped"}}

// event is a change of an order. Only the first one has a customer and a price.
type event struct {
	Status   string `json:"status"`
	Customer string `json:"customer,omitempty"`
	Cents    int    `json:"cents,omitempty"`
}

// order is the sum of the events under the key ID, up to the record Version.
type order struct {
	ID      string    `json:"id"`
	Version evtlog.ID `json:"version"`
	event
}

// service keeps nothing in memory: the log decides between concurrent requests.
type service struct{ orders *runtime.Stream }

// place creates an order. Its id follows from the request's idempotency key, so a repeat names the
// same order however late it comes.
func (s service) place(ctx context.Context, request string, e event) (order, error) {
	if request == "" || e.Customer == "" || e.Cents <= 0 {
		return order{}, fmt.Errorf("%w: send an Idempotency-Key, a customer, and cents above 0", errBadRequest)
	}
	id := fmt.Sprintf("%.12x", sha256.Sum256(fmt.Appendf(nil, "%q %q", e.Customer, request)))
	e.Status = "placed"
	o, err := s.save(ctx, request, order{ID: id}, e)
	if conflict, ok := errors.AsType[*evtlog.ConflictError](err); ok { // the idempotency key has expired
		if err := s.orders.WaitArchived(ctx, conflict.Last); err != nil {
			return order{}, err
		}
		return s.load(ctx, id, conflict.Last)
	}
	return o, err
}

// change gives an order a new status. It decides on the version that the client has seen, so a
// repeat comes to the same decision. If the order has changed since, the error is a conflict.
func (s service) change(ctx context.Context, request, id string, version evtlog.ID, status string) (order, error) {
	o, err := s.load(ctx, id, version)
	if err != nil {
		return o, err
	}
	if o.Version != version || !slices.Contains(next[o.Status], status) {
		return o, fmt.Errorf("%w: at version %s the order is %s, and can become %q", errBadRequest, o.Version, o.Status, next[o.Status])
	}
	return s.save(ctx, request, o, event{Status: status})
}

// save appends an event if o is the newest version, unless the request has appended one before.
// The stream has Commit, so save returns once the event is on disk.
func (s service) save(ctx context.Context, request string, o order, e event) (order, error) {
	record, err := evtlog.Marshal(e)
	if err != nil {
		return o, err
	}
	guard := evtlog.Precondition{IfLast: &o.Version, IdempotencyKey: request}
	version, _, err := s.orders.Key(o.ID).AppendAtomic(ctx, guard, record)
	if err != nil {
		return o, err
	}
	return s.load(ctx, o.ID, version)
}

// load reads an order up to a version. The zero ID means the newest one.
func (s service) load(ctx context.Context, id string, version evtlog.ID) (order, error) {
	o := order{ID: id}
	for rec, err := range s.orders.Key(id).Read(ctx, evtlog.Window{To: version}) {
		if err != nil {
			return o, err
		}
		if err := rec.Unmarshal(&o.event); err != nil { // sets only the members that the event has
			return o, err
		}
		o.Version = rec.ID
	}
	if o.Version.IsZero() {
		return o, errNoOrder
	}
	return o, nil
}
