package archtest

import (
	"go/types"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const configurationPage = "docs/reference/configuration.md"

// configField matches a field of a public configuration struct in api.txt. Its groups are the
// package, the struct and the field.
var configField = regexp.MustCompile(`(\w+): type (\w*Config|Options|Redis), field (\w+)`)

// TestConfigurationIsDocumented checks that the reference has a table row for each key of the
// server's file and each field of a public configuration struct, and for nothing else.
func TestConfigurationIsDocumented(t *testing.T) {
	t.Parallel()
	server, err := newChecker(t).Import(modulePath + "/internal/http/server")
	if err != nil {
		t.Fatal(err)
	}
	settings := yamlKeys(server.Scope().Lookup("Config").Type(), "")
	for _, m := range configField.FindAllStringSubmatch(repositoryFile(t, "api.txt"), -1) {
		settings = append(settings, strings.Join(m[1:], "."))
	}

	documented := documentedSettings(repositoryFile(t, configurationPage))
	for _, setting := range settings {
		if !slices.Contains(documented, setting) {
			t.Errorf("%s has no row for %s", configurationPage, setting)
		}
	}
	for _, setting := range documented {
		if !slices.Contains(settings, setting) {
			t.Errorf("%s describes %s, which does not exist", configurationPage, setting)
		}
	}
}

func repositoryFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root(t), path))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// yamlKeys lists the keys at or below path, such as "http.listen" and "streams[].name".
func yamlKeys(typ types.Type, path string) (keys []string) {
	switch typ := typ.Underlying().(type) {
	case *types.Slice:
		return yamlKeys(typ.Elem(), path+"[]")
	case *types.Struct:
		for i := range typ.NumFields() {
			name := reflect.StructTag(typ.Tag(i)).Get("yaml")
			keys = append(keys, yamlKeys(typ.Field(i).Type(), path+"."+name)...)
		}
		return keys
	}
	return []string{strings.Trim(path, ".[]")}
}

// documentedSettings lists the names in the first column of the page's three-column tables. Under
// a heading that names a Go struct, each name is prefixed with that heading.
func documentedSettings(page string) (settings []string) {
	codeSpan := regexp.MustCompile("`([^`]+)`")
	prefix := ""
	for line := range strings.SplitSeq(page, "\n") {
		heading, isHeading := strings.CutPrefix(line, "### ")
		if isHeading && strings.Contains(heading, ".") {
			prefix = heading + "."
		}
		cells := strings.Split(strings.Trim(line, "|"), "|")
		if len(cells) != 3 {
			continue
		}
		for _, m := range codeSpan.FindAllStringSubmatch(cells[0], -1) {
			settings = append(settings, prefix+m[1])
		}
	}
	return settings
}
