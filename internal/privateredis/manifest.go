package privateredis

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// The data of a redis-server is one base file, which a rewrite has made, and the increments after
// it. The manifest lists them. A rewrite begins a new increment, and at its end replaces all older files.

const manifestName = "appendonly.aof.manifest"

var partName = regexp.MustCompile(`^appendonly\.aof\.([0-9]+)\.(base|incr)\.aof$`)

// part is a base file or an increment.
type part struct {
	name     string
	sequence int
	base     bool
}

func parsePart(name string) (p part, ok bool) {
	match := partName.FindStringSubmatch(name)
	if match == nil {
		return part{}, false
	}
	sequence, err := strconv.Atoi(match[1])
	return part{name: name, sequence: sequence, base: match[2] == "base"}, err == nil
}

// manifest is a base file, followed by at least one increment.
type manifest []part

// parseManifest returns nil if text is not a whole manifest.
func parseManifest(text string) manifest {
	var m manifest
	for line := range strings.Lines(text) {
		words := strings.Fields(line) // file NAME seq N type T, and more in newer versions
		if len(words) < 6 || words[0] != "file" {
			return nil
		}
		if words[5] == "h" { // a rewrite has replaced the file
			continue
		}
		p, ok := parsePart(words[1])
		if !ok || p.base != (len(m) == 0) {
			return nil
		}
		m = append(m, p)
	}
	if len(m) < 2 {
		return nil
	}
	return m
}

// String returns the text of the manifest, which every supported server reads.
func (m manifest) String() string {
	var b strings.Builder
	for _, p := range m {
		kind := "i"
		if p.base {
			kind = "b"
		}
		fmt.Fprintf(&b, "file %s seq %d type %s\n", p.name, p.sequence, kind)
	}
	return b.String()
}

func (m manifest) last() part { return m[len(m)-1] }

func (m manifest) has(name string) bool {
	return slices.ContainsFunc(m, func(p part) bool { return p.name == name })
}

// chooseManifest returns the files to load, given the stored manifest and the sizes of all files.
// If they cannot be known, it returns the reason.
func chooseManifest(stored manifest, sizes map[string]int64) (m manifest, damage string) {
	var present manifest
	for name := range sizes {
		if p, ok := parsePart(name); ok {
			present = append(present, p)
		}
	}
	if stored == nil {
		if len(present) != 2 || present[0].base == present[1].base {
			return nil, manifestName + " is missing or damaged"
		}
		if present[1].base {
			slices.Reverse(present)
		}
		return present, ""
	}
	for _, p := range stored {
		if !present.has(p.name) {
			return nil, p.name + " is missing"
		}
	}
	for _, p := range present {
		if !p.base && p.sequence > stored.last().sequence && sizes[p.name] > 0 {
			return nil, manifestName + " lacks " + p.name
		}
	}
	return stored, ""
}
