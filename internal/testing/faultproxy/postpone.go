package faultproxy

import "time"

// headStart is the time that the server gets to run a postponed request.
const headStart = 10 * time.Millisecond

// postponement is a request that arrives after its client has given up the connection.
type postponement struct {
	matches func([]byte) bool
	// held is true once a request waits.
	held bool
}

// Postpone holds back the next request that matches, and closes the client's side of its connection.
// The server gets it just before the next request that matches, or at [Proxy.Heal]. A request is
// whatever arrives at once. Postpone does nothing while an earlier call is in effect.
func (p *Proxy) Postpone(matches func(request []byte) bool) {
	p.set(func() {
		if p.postponed == nil {
			p.postponed = &postponement{matches: matches}
		}
	})
}

// awaitTurn waits until a request may pass, and reports whether it is the postponed one.
func (c *pipe) awaitTurn(request []byte) (late bool) {
	p := c.p
	p.mu.Lock()
	defer p.mu.Unlock()
	switch armed := p.postponed; {
	case armed == nil || !armed.matches(request):
	case armed.held:
		p.postponed = nil
		p.changed.Broadcast()
		c.pause(headStart)
	default:
		armed.held = true
		_ = c.client.Close()
		for p.postponed == armed && !c.gone {
			p.changed.Wait()
		}
		return true
	}
	return false
}
