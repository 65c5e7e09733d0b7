//go:build tooltests

package browser

import _ "embed"

// axe is axe-core 4.14.1 as npm has it, under the Mozilla Public License 2.0.
//
//go:embed axe.min.js
var axe string

// AccessibilityViolations returns the serious and critical findings of axe-core for the page, with
// the affected elements.
func (p *Page) AccessibilityViolations() ([]string, error) {
	if loaded, err := Eval[bool](p, `"axe" in window`); err != nil {
		return nil, err
	} else if !loaded {
		if _, err := Eval[bool](p, axe+"\n;true"); err != nil {
			return nil, err
		}
	}
	return Eval[[]string](p, `axe.run().then(r => r.violations.filter(v => ["serious", "critical"].includes(v.impact))
		.map(v => v.id + ": " + v.help + ": " + v.nodes.map(n => n.target.join(" ")).join(", ")))`)
}
