package console

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

// actorTree is the JSON form of the runtime's components, grouped by parent. Parents holds at most
// listLen matches, least healthy first, and Found counts all matches. States counts all components
// by state.
type actorTree struct {
	Parents []*actor       `json:"parents"`
	Found   int            `json:"found"`
	States  map[string]int `json:"states"`
}

// actor is a component, or a parent with the worst state and all restarts of its children.
type actor struct {
	Name     string  `json:"name"`
	State    string  `json:"state"`
	Since    int64   `json:"since"`
	Restarts int     `json:"restarts"`
	Queue    int     `json:"queue"`
	Error    string  `json:"error,omitempty"`
	Children []actor `json:"children,omitempty"`
	// Entities is set for a stream whose entities run in this process.
	Entities *entityCounts `json:"entities,omitempty"`
}

// entityCounts is the JSON form of [runtime.EntityStats].
type entityCounts struct {
	Active    int `json:"active"`
	Blocked   int `json:"blocked"`
	Deadlines int `json:"deadlines"`
	Overdue   int `json:"overdue"`
}

// entityCounts returns nil unless path is the path of a stream with entities.
func (s source) entityCounts(path string) *entityCounts {
	name, isStream := strings.CutPrefix(path, "stream/")
	stream := s.Stream(evtlog.StreamName(name))
	if !isStream || stream == nil {
		return nil
	}
	stats, ok := stream.Admin().Entities()
	if !ok {
		return nil
	}
	return &entityCounts{Active: stats.Active, Blocked: stats.Blocked, Deadlines: stats.Deadlines, Overdue: stats.Overdue}
}

func (a *actor) severity() int {
	return slices.Index([]string{"ready", "starting", "recovering", "degraded", "stopped", "failed"}, a.State)
}

// serveComponents serves GET components[?find=feed].
func (c *console) serveComponents(w http.ResponseWriter, r *http.Request) {
	tree := treeOf(c.source.Health().Components, r.URL.Query().Get("find"), c.source.isOpen)
	for _, p := range tree.Parents {
		p.Entities = c.source.entityCounts(p.Name)
	}
	replyJSON(w, tree)
}

func treeOf(components []runtime.Component, find string, isOpen func(evtlog.StreamName) bool) actorTree {
	tree, parents := actorTree{Parents: []*actor{}, States: map[string]int{}}, map[string]*actor{}
	slices.SortFunc(components, func(a, b runtime.Component) int { return cmp.Compare(a.Path, b.Path) })
	for _, n := range components {
		tree.States[n.State.String()]++
		if !strings.Contains(n.Path, find) {
			continue
		}
		parent, name := splitPath(n.Path, isOpen)
		child := actor{Name: name, State: n.State.String(), Since: n.Since.UnixMilli(), Restarts: n.Restarts, Queue: n.Depth}
		if n.Err != nil {
			child.Error = n.Err.Error()
		}
		p := parents[parent]
		if p == nil {
			p = &actor{Name: parent}
			parents[parent] = p
			tree.Parents = append(tree.Parents, p)
		}
		if child.severity() > p.severity() {
			p.State = child.State
		}
		p.Children = append(p.Children, child)
		p.Restarts += child.Restarts
	}
	slices.SortStableFunc(tree.Parents, func(a, b *actor) int { return cmp.Or(b.severity()-a.severity(), b.Restarts-a.Restarts) })
	tree.Found = len(parents)
	tree.Parents = tree.Parents[:min(len(parents), listLen)]
	return tree
}

// splitPath cuts "stream/cm/feed/group/mail/mail-1" after the stream, and other paths at the first slash.
func splitPath(path string, isOpen func(evtlog.StreamName) bool) (parent, name string) {
	for i := strings.LastIndexByte(path, '/'); i > 0; i = strings.LastIndexByte(path[:i], '/') {
		if stream, ok := strings.CutPrefix(path[:i], "stream/"); ok && isOpen(evtlog.StreamName(stream)) {
			return path[:i], path[i+1:]
		}
	}
	parent, name, _ = strings.Cut(path, "/")
	return parent, name
}
