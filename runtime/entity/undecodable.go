package entity

import (
	"fmt"

	"github.com/evtlog/evtlog"
)

// Config.OnUndecodable exists for mistaken appends, but stays in the program for good. After a rollback, it
// would also receive the events of the newer release, and a state without those events is silently wrong.
// A record with a sequence number is therefore never skipped, and is replaced only if its type is known.

// visitEvents calls visit with the event of a stored record, or with the events that replace the record.
// If it returns an error, it has not called visit.
func (c *Config[S, E]) visitEvents(r evtlog.Record, visit func(E)) error {
	event, err := c.unmarshal(r)
	if err != nil {
		return c.visitReplacement(r, err, visit)
	}
	visit(event)
	return nil
}

// visitReplacement is like visitEvents for a record that is unusable because of cause.
func (c *Config[S, E]) visitReplacement(r evtlog.Record, cause error, visit func(E)) error {
	if c.OnUndecodable == nil && isNumbered(r) {
		return cause
	}
	if c.OnUndecodable == nil {
		return fmt.Errorf("%w, or replace the record in Config.OnUndecodable", cause)
	}
	if isNumbered(r) && r.Type() != "" {
		if _, err := c.storedType(r); err != nil {
			return err
		}
	}
	events, err := c.OnUndecodable(r, cause)
	if err != nil {
		return err
	}
	if len(events) == 0 && isNumbered(r) {
		return fmt.Errorf("OnUndecodable must not skip a record that an entity wrote: %w", cause)
	}
	current := make([]E, len(events))
	for i, event := range events {
		current[i], err = c.checkReplacement(event)
		if err != nil {
			return fmt.Errorf("cannot use the event that OnUndecodable returned for record %s: %w", r.ID, err)
		}
	}
	for _, event := range current {
		visit(event)
	}
	return nil
}

// checkReplacement treats an event like one from a command, so that Apply receives only the current form
// of a registered type.
func (c *Config[S, E]) checkReplacement(event E) (none E, err error) {
	fields, err := c.marshal("", 0, event)
	if err != nil {
		return none, err
	}
	return c.roundTrip(event, fields)
}
