package demo

import (
	"sync"

	"github.com/evtlog/evtlog/evtid"
)

// checker counts lost and redelivered records for the demo's page. It compares three independent
// observations: the IDs that appends returned (receipts), the records that a follower read, and the
// records that handlers received. A record is lost if the follower has passed its ID without seeing
// it.
type checker struct {
	mu                sync.Mutex
	receipts          map[evtid.ID]bool
	unread            map[evtid.ID]bool // receipts whose records the reader has not read yet
	readBeforeReceipt map[evtid.ID]bool // records that were read before their receipt came
	lastRead          evtid.ID          // the newest record that was read
	handled           map[string]map[evtid.ID]bool
	redeliveries      int
}

func newChecker(groups ...string) *checker {
	c := &checker{receipts: map[evtid.ID]bool{}, unread: map[evtid.ID]bool{}, readBeforeReceipt: map[evtid.ID]bool{}, handled: map[string]map[evtid.ID]bool{}}
	for _, g := range groups {
		c.handled[g] = map[evtid.ID]bool{}
	}
	return c
}

func (c *checker) addReceipt(id evtid.ID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.receipts[id] {
		return
	}
	c.receipts[id] = true
	if c.readBeforeReceipt[id] {
		delete(c.readBeforeReceipt, id)
	} else {
		c.unread[id] = true
	}
}

func (c *checker) addRead(id evtid.ID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastRead = id
	if c.receipts[id] {
		delete(c.unread, id)
	} else {
		c.readBeforeReceipt[id] = true
	}
}

func (c *checker) addHandled(group string, id evtid.ID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.handled[group][id] {
		c.redeliveries++
	}
	c.handled[group][id] = true
}

// totals contains the numbers that the page shows.
type totals struct {
	Appended int `json:"appended"`
	// Handled counts the records that all groups have handled.
	Handled int `json:"handled"`
	Twice   int `json:"twice"`
	Lost    int `json:"lost"`
	// Missing contains the IDs of up to five lost records.
	Missing []string `json:"missing"`
}

func (c *checker) totals() totals {
	c.mu.Lock()
	defer c.mu.Unlock()
	total := totals{Appended: len(c.receipts), Handled: len(c.receipts), Twice: c.redeliveries}
	for _, ids := range c.handled {
		total.Handled = min(total.Handled, len(ids))
	}
	for id := range c.unread {
		if id.Less(c.lastRead) {
			total.Lost++
			if len(total.Missing) < 5 {
				total.Missing = append(total.Missing, id.String())
			}
		}
	}
	return total
}

// unhandled counts the receipts that a group never handled.
func (c *checker) unhandled(group string) (n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id := range c.receipts {
		if !c.handled[group][id] {
			n++
		}
	}
	return n
}

// compare returns how many receipts there are, and how many of them are not among the
// records that were read.
func (c *checker) compare(read map[evtid.ID]bool) (receipts, lost int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id := range c.receipts {
		if !read[id] {
			lost++
		}
	}
	return len(c.receipts), lost
}
