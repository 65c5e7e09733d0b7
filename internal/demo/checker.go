package demo

import (
	"sync"

	"github.com/evtlog/evtlog/evtid"
)

// checker compares the receipts of appends with the records that can be read back, and with the
// calls of handlers. These come from the writers, from a reader of the log, and from the groups,
// and not from the parts that the page breaks.
type checker struct {
	mu       sync.Mutex
	receipts map[evtid.ID]bool
	waiting  map[evtid.ID]bool // receipts whose records the reader has not read yet
	early    map[evtid.ID]bool // records that were read before their receipt came
	read     evtid.ID          // the newest record that was read
	handled  map[string]map[evtid.ID]bool
	twice    int
}

func newChecker(groups ...string) *checker {
	c := &checker{receipts: map[evtid.ID]bool{}, waiting: map[evtid.ID]bool{}, early: map[evtid.ID]bool{}, handled: map[string]map[evtid.ID]bool{}}
	for _, g := range groups {
		c.handled[g] = map[evtid.ID]bool{}
	}
	return c
}

// receipt adds the receipt of an append.
func (c *checker) receipt(id evtid.ID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.receipts[id] {
		return
	}
	c.receipts[id] = true
	if c.early[id] {
		delete(c.early, id)
	} else {
		c.waiting[id] = true
	}
}

// seen adds a record that the reader has read.
func (c *checker) seen(id evtid.ID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.read = id
	if c.receipts[id] {
		delete(c.waiting, id)
	} else {
		c.early[id] = true
	}
}

// handle adds a record that a handler of the group has handled.
func (c *checker) handle(group string, id evtid.ID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.handled[group][id] {
		c.twice++
	}
	c.handled[group][id] = true
}

// count has the totals that the page shows.
type count struct {
	Appended int `json:"appended"`
	// Handled counts the records that all groups have handled.
	Handled int `json:"handled"`
	Twice   int `json:"twice"`
	Lost    int `json:"lost"`
	// Missing are the ids of some that are lost.
	Missing []string `json:"missing"`
}

func (c *checker) count() count {
	c.mu.Lock()
	defer c.mu.Unlock()
	total := count{Appended: len(c.receipts), Handled: len(c.receipts), Twice: c.twice}
	for _, ids := range c.handled {
		total.Handled = min(total.Handled, len(ids))
	}
	for id := range c.waiting {
		if id.Less(c.read) {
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
