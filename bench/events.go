package main

import (
	_ "embed"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// webhookExamples contains one GitHub webhook payload per line. testdata/webhooks.js generates it.
//
//go:embed testdata/webhooks.jsonl
var webhookExamples string

// webhookVariety is the number of distinct events. It exceeds the capacity of an archive block and
// of a Parquet file, so that compression cannot benefit from duplicate events.
const webhookVariety = 1 << 14

// webhooks returns JSON events of about 2 kB, generated deterministically from webhookExamples.
var webhooks = sync.OnceValue(func() []string {
	var templates []template
	for line := range strings.Lines(webhookExamples) {
		templates = append(templates, newTemplate(strings.TrimSpace(line)))
	}
	r, events := newRand(0), make([]string, webhookVariety)
	for i := range events {
		events[i] = templates[r.IntN(len(templates))].vary(r)
	}
	return events
})

// webhook returns event n.
func webhook(n int) string { return webhooks()[n%webhookVariety] }

// webhookBytes returns the average size of an event.
func webhookBytes() int {
	total := 0
	for _, event := range webhooks() {
		total += len(event)
	}
	return total / webhookVariety
}

// keyedWebhook returns event n as a record with a key.
func keyedWebhook(n int, key string) []evtlog.Field {
	return []evtlog.Field{evtlog.F(evtlog.KeyField, key), evtlog.F(evtlog.DataField, webhook(n))}
}

// keyOf returns the key of record n. Multiplying by a prime cycles through all keys in a scattered
// order. subjectOf in bench/peers must use the same formula.
func keyOf(n, keys int) string { return "k" + strconv.Itoa(n*7919%keys) }

// writeWebhooks writes the first n events to a file, one per line.
func writeWebhooks(path string, n int) error {
	var lines []byte
	for i := range n {
		lines = append(lines, webhook(i)...)
		lines = append(lines, '\n')
	}
	return os.WriteFile(path, lines, 0o600)
}

// A template generates events from one example payload by randomizing the words that differ between
// real events: names, free text and words that contain a digit. The unmodified examples all mention
// the same few users, and would compress unrealistically well.
type template struct {
	text string
	// offsets[i] lists the positions in text at which variable word i occurs.
	offsets [][]int
	// lengths[i] is the length of variable word i.
	lengths []int
}

var (
	// wordPattern matches a word. It also matches whole escape sequences and JSON member names, so
	// that their letters are not mistaken for words.
	wordPattern = regexp.MustCompile(`\\u....|\\.|"\w+":|[A-Za-z0-9]+`)
	// textPattern matches JSON string values other than URLs.
	textPattern = regexp.MustCompile(`":"((?:[^"\\:]|\\.|:[^/"])*)"`)
)

func newTemplate(text string) template {
	inTexts := map[string]bool{}
	for _, match := range textPattern.FindAllStringSubmatch(text, -1) {
		for _, word := range wordPattern.FindAllString(match[1], -1) {
			inTexts[word] = true
		}
	}
	t, numbers := template{text: text}, map[string]int{}
	for _, at := range wordPattern.FindAllStringIndex(text, -1) {
		word := text[at[0]:at[1]]
		if !isVariable(word, inTexts[word]) {
			continue
		}
		if _, known := numbers[word]; !known {
			numbers[word] = len(t.offsets)
			t.offsets = append(t.offsets, nil)
			t.lengths = append(t.lengths, len(word))
		}
		t.offsets[numbers[word]] = append(t.offsets[numbers[word]], at[0])
	}
	return t
}

func isVariable(word string, inText bool) bool {
	if word[0] == '\\' || word[0] == '"' || word == "true" || word == "false" || word == "null" {
		return false
	}
	return inText || strings.ContainsAny(word, "0123456789")
}

// vary returns the example with its variable words randomized. All occurrences of a word, such as a
// login that also appears in URLs, receive the same replacement.
func (t template) vary(r *rand.Rand) string {
	event := []byte(t.text)
	for i, offsets := range t.offsets {
		word := event[offsets[0] : offsets[0]+t.lengths[i]]
		for j, c := range word {
			word[j] = randomLike(c, r)
		}
		for _, at := range offsets[1:] {
			copy(event[at:], word)
		}
	}
	return string(event)
}

// randomLike returns a random lowercase letter, uppercase letter or digit, matching the class of c.
// It never returns '0', because JSON forbids leading zeros.
func randomLike(c byte, r *rand.Rand) byte {
	switch {
	case c >= 'a':
		return 'a' + byte(r.IntN(26))
	case c >= 'A':
		return 'A' + byte(r.IntN(26))
	}
	return '1' + byte(r.IntN(9))
}

// gameEventVariety is the number of distinct game events. An archive block holds far fewer records,
// so compression cannot benefit from duplicates.
const gameEventVariety = 1 << 15

// gameEvent returns the fields of record n, which belongs to one of 1,000 games and is about as
// large as smallRecord.
func gameEvent(n int) []evtlog.Field { return gameEvents()[n%gameEventVariety] }

var gameEvents = sync.OnceValue(func() (all [][]evtlog.Field) {
	r := newRand(0)
	for range gameEventVariety {
		payload := fmt.Sprintf(`{"player":%d,"x":%d,"y":%d,"hp":%d}`, 10_000+r.IntN(90_000), 100+r.IntN(900), 100+r.IntN(900), 10+r.IntN(90))
		all = append(all, []evtlog.Field{
			evtlog.F("event", oneOf(r, "scored", "joined", "missed", "passed", "traded")), evtlog.F("game", uuid(newRand(r.IntN(1000)))), evtlog.F("payload", payload),
		})
	}
	return all
})

// orderJSON returns event n of a shop with 100,000 customers and 500 products.
func orderJSON(n int) string {
	r := newRand(n)
	items, total := make([]string, 1+r.IntN(4)), 0
	for i := range items {
		product, quantity := newRand(r.IntN(500)), 1+r.IntN(3)
		price := 99 + 100*product.IntN(200)
		total += price * quantity
		items[i] = fmt.Sprintf(`{"sku":"SKU-%05d","name":"%s %s","quantity":%d,"unit_price":%d}`, product.IntN(100_000),
			oneOf(product, "Wool", "Cotton", "Leather", "Linen", "Waterproof"), oneOf(product, "jacket", "scarf", "backpack", "gloves", "trousers", "cap"), quantity, price)
	}
	return fmt.Sprintf(`{"specversion":"1.0","id":%q,"type":"com.example.order.%s","source":"/shop/checkout","time":%q,"data":{"order":%d,`+
		`"customer":{"id":%d,"country":%q,"returning":%t},"items":[%s],"total":%d,"currency":"EUR","payment":{"method":%q},"shipping":{"service":%q,"postcode":"%05d"}}}`,
		uuid(r), oneOf(r, "placed", "paid", "shipped", "delivered"), time.UnixMilli(evtid.EpochMillis+int64(40*n+r.IntN(40))).UTC().Format(time.RFC3339Nano), 1_000_000+n/4-r.IntN(5000),
		r.IntN(100_000), oneOf(r, "DE", "FR", "IT", "ES", "NL"), r.IntN(3) > 0, strings.Join(items, ","), total, oneOf(r, "card", "invoice", "wallet"), oneOf(r, "standard", "express"), r.IntN(100_000))
}

func newRand(n int) *rand.Rand { return rand.New(rand.NewPCG(uint64(n), 1)) }

func oneOf(r *rand.Rand, words ...string) string { return words[r.IntN(len(words))] }

func uuid(r *rand.Rand) string {
	return fmt.Sprintf("%08x-%04x-4%03x-9%03x-%012x", r.Uint32(), r.IntN(1<<16), r.IntN(1<<12), r.IntN(1<<12), r.Uint64()>>16)
}
