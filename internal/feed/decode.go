package feed

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// DecodeError is a payload that is not an announcement of this format. Nothing is
// wrong with the subscription: another program published it.
type DecodeError struct {
	// Payload is the published payload.
	Payload string
	// Event is the name of the event if [Scan] finds one in the payload, else "".
	Event string
	// Offset is the byte of the payload at which the fault was seen.
	Offset int
	// Reason names what was expected there.
	Reason string
	// Err is the refusal of an id, if that is the fault, else nil.
	Err error
}

// Error implements error.
func (e *DecodeError) Error() string {
	return fmt.Sprintf("feed: payload is not an announcement: byte %d: %s; read the Payload of this error in another way", e.Offset, e.Reason)
}

// Unwrap returns the refusal of an id, or nil.
func (e *DecodeError) Unwrap() error { return e.Err }

// Decode decodes an announcement: one JSON object whose values are all strings, with a
// member event. If several members have the same name, the first one counts, and the
// others stay in Extra.
//
// It also reads what other programs write although it is not JSON: control characters
// inside of strings stay as they are, and each byte that is not UTF-8 becomes U+FFFD.
//
// An evt member that is no EVT id is an ordinary extra, and so is prev without evt,
// since other programs may use these names as they like. A prev that is no EVT id
// beside an evt that is one is refused: it would hide a gap.
//
// The error is a *DecodeError. The strings of the result share one copy of the payload;
// payload itself is not kept.
func Decode(payload []byte) (evtlog.Announcement, error) {
	p := parser{s: string(payload)}
	a, err := p.announcement()
	if err != nil {
		name, _ := Scan(payload)
		err.Payload, err.Event = p.s, string(name)
		return evtlog.Announcement{}, err
	}
	return a, nil
}

func (p *parser) announcement() (a evtlog.Announcement, err *DecodeError) {
	members, err := p.object()
	if err != nil {
		return evtlog.Announcement{}, err
	}
	var ok bool
	if a.Event, ok = take(&members, "event"); !ok {
		return evtlog.Announcement{}, fail(len(p.s), "the object has no member event")
	}
	a.Job, _ = take(&members, "job")
	if err := takeIDs(&a, &members); err != nil {
		return evtlog.Announcement{}, err
	}
	a.Extra = fields(members)
	return a, nil
}

// takeIDs moves the members evt and prev into a, when evt is an EVT id.
func takeIDs(a *evtlog.Announcement, members *[]member) *DecodeError {
	i := indexOf(*members, IDName)
	if i < 0 {
		return nil
	}
	id, err := evtid.Parse((*members)[i].value)
	if err != nil {
		return nil // another program's use of the name
	}
	a.ID = id
	*members = slices.Delete(*members, i, i+1)
	if i = indexOf(*members, PrevName); i < 0 {
		return nil
	}
	prev := (*members)[i]
	if err := a.Prev.UnmarshalText([]byte(prev.value)); err != nil {
		return &DecodeError{Offset: prev.at, Reason: "member prev: " + err.Error(), Err: err}
	}
	*members = slices.Delete(*members, i, i+1)
	return nil
}

// member is one name and value with the offset of the value.
type member struct {
	name, value string
	at          int
}

// indexOf returns the place of the first member of that name, or -1.
func indexOf(members []member, name string) int {
	return slices.IndexFunc(members, func(m member) bool { return m.name == name })
}

// take removes the first member of that name and returns its value.
func take(members *[]member, name string) (value string, ok bool) {
	i := indexOf(*members, name)
	if i < 0 {
		return "", false
	}
	value = (*members)[i].value
	*members = slices.Delete(*members, i, i+1)
	return value, true
}

func fields(members []member) []evtlog.Field {
	if len(members) == 0 {
		return nil
	}
	out := make([]evtlog.Field, len(members))
	for i, m := range members {
		out[i] = evtlog.F(m.name, m.value)
	}
	return out
}

// parser reads one flat JSON object of strings.
type parser struct {
	s string
	i int
}

func fail(at int, reason string) *DecodeError { return &DecodeError{Offset: at, Reason: reason} }

// object reads the whole input: { "name" : "value" , … } and nothing behind it.
func (p *parser) object() ([]member, *DecodeError) {
	if err := p.expect('{'); err != nil {
		return nil, err
	}
	members := make([]member, 0, 8)
	for !p.accept('}') {
		if len(members) > 0 {
			if err := p.expect(','); err != nil {
				return nil, err
			}
		}
		m, err := p.member()
		if err != nil {
			return nil, err
		}
		members = append(members, m)
	}
	if p.space(); p.i < len(p.s) {
		return nil, fail(p.i, "expected the end after the object but found "+p.found())
	}
	return members, nil
}

func (p *parser) member() (m member, err *DecodeError) {
	if m.name, err = p.string(); err != nil {
		return m, err
	}
	if err = p.expect(':'); err != nil {
		return m, err
	}
	p.space()
	m.at = p.i
	m.value, err = p.string()
	return m, err
}

// accept moves past white space, and past c when that comes next.
func (p *parser) accept(c byte) bool {
	p.space()
	if p.i < len(p.s) && p.s[p.i] == c {
		p.i++
		return true
	}
	return false
}

func (p *parser) expect(c byte) *DecodeError {
	if p.accept(c) {
		return nil
	}
	return fail(p.i, "expected "+strconv.QuoteRune(rune(c))+" but found "+p.found())
}

func (p *parser) space() {
	for p.i < len(p.s) {
		switch p.s[p.i] {
		case ' ', '\t', '\n', '\r':
			p.i++
		default:
			return
		}
	}
}

// found describes the byte at the current place for a message.
func (p *parser) found() string {
	if p.i >= len(p.s) {
		return "the end"
	}
	return strconv.QuoteToASCII(p.s[p.i : p.i+1])
}
