package archtest

import (
	"fmt"
	"path"
	"slices"
	"testing"
)

// A group is a set of folders whose packages may import each other.
type group []string

// layers lists the groups from top to bottom, as ARCHITECTURE.md draws them. A package may import its own
// group and every lower layer. Two groups of the same layer must not import each other.
var layers = [][]group{
	{{"internal/testing", "evtlogtest", "integration", "bench"}},
	{{"cmd", "internal/demo", "examples"}},
	{{"internal/http", "httplog", "console", "metrics", "runtime/embedded", "archive/replica"}},
	{{"internal/admin"}},
	{{"runtime"}},
	{{"actors"}},
	{{"internal/actors"}},
	{{"internal/engine"}},
	{{"internal/redis"}, {"internal/storage", "archive", "archive/replica/client"}},
	{{"internal/codec"}},
	{{".", "evtid", "keyspace", "notice"}},
	{{"internal/codec/eventjson", "internal/codec/redact", "internal/codec/upcast"}}, // used by the root package
}

func TestImportsPointDownwards(t *testing.T) {
	t.Parallel()
	for _, p := range list(t) {
		from, _ := local(p.ImportPath)
		if _, err := locate(from); err != nil {
			t.Error(err)
			continue
		}
		for _, dep := range p.Imports {
			to, isLocal := local(dep)
			if !isLocal {
				continue
			}
			if err := checkImport(from, to); err != nil {
				t.Error(err)
			}
		}
	}
}

func TestUpwardAndSidewaysImportsAreRejected(t *testing.T) {
	t.Parallel()
	for from, to := range map[string]string{
		"internal/admin/backup":   "internal/http/httpio",
		"internal/redis/redislog": "internal/storage/tier",
		"internal/storage/tier":   "internal/redis/redislog",
		"runtime/entity":          "runtime/embedded",
		"internal/ungrouped":      "evtid",
	} {
		if checkImport(from, to) == nil {
			t.Errorf("%s is allowed to import %s", from, to)
		}
	}
}

// checkImport returns an error if the package in the folder from must not import the package in the folder to.
func checkImport(from, to string) error {
	importer, err := locate(from)
	if err != nil {
		return err
	}
	imported, err := locate(to)
	if err != nil {
		return err
	}
	if importer == imported || importer.layer < imported.layer {
		return nil
	}
	return fmt.Errorf("%s imports %s, which is not in a lower layer; see ARCHITECTURE.md", from, to)
}

// A location holds the indexes of a group in layers.
type location struct{ layer, group int }

// locate finds the group that lists a package's folder, or else the nearest parent of that folder.
func locate(folder string) (location, error) {
	for i, layer := range layers {
		for j, folders := range layer {
			if slices.Contains(folders, folder) {
				return location{i, j}, nil
			}
		}
	}
	parent := path.Dir(folder)
	if parent == "." || parent == "internal" {
		return location{}, fmt.Errorf("%s belongs to no layer; move it into one of the existing groups", folder)
	}
	return locate(parent)
}
