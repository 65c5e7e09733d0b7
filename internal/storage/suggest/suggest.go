// Package suggest formats the commands that errors suggest, so that an operator can paste them.
package suggest

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// SettingsFile is the name of the file that makes a directory a data directory.
const SettingsFile = "directory.json"

// shellSafePattern matches a word that needs no quotes.
var shellSafePattern = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

// Run returns the advice to run a command, with --data if dir is a data directory. dir may be "".
// The evtlog binary adds its other connection flags when it prints the advice.
func Run(command, dir string) string {
	if _, err := os.Stat(filepath.Join(dir, SettingsFile)); dir != "" && err == nil {
		command += " --data " + Quote(dir)
	}
	return `run "` + command + `"`
}

// Quote quotes a word for a POSIX shell if necessary.
func Quote(word string) string {
	if shellSafePattern.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
