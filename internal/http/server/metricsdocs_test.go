package server

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/metrics"
)

// The server registers every collector except that of an archive node, so this test covers all
// metrics. It can compare types only for the metrics that appear in the scrape.
func TestMetricsAreDocumented(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	s := start(t, Config{Data: datadir.Dir(t.TempDir()), Streams: []Stream{{Name: "a/b"}}})
	wantStatus(t, s, "POST", "/a/b", 204)
	scrape := get(t, "http://"+s.health.address+"/metrics")
	declared := labelsByMetric(s.probes.registry, metrics.NewArchive(nil))

	documented := map[string]bool{}
	for _, row := range regexp.MustCompile("(?m)^\\| `(evtlog_\\w+)` \\| (\\w+) \\|(.*?)\\| \\w").FindAllStringSubmatch(string(page), -1) {
		name, kind, labels := row[1], row[2], labelNames(row[3])
		documented[name] = true
		want, exists := declared[name]
		typeLine := "# TYPE " + name + " "
		switch {
		case !exists:
			t.Errorf("%s is documented, but does not exist", name)
		case !slices.Equal(labels, want):
			t.Errorf("%s is documented with the labels %v, want %v", name, labels, want)
		case strings.Contains(scrape, typeLine) && !strings.Contains(scrape, typeLine+kind):
			t.Errorf("%s is wrongly documented as a %s", name, kind)
		}
	}
	for name := range declared {
		if !documented[name] {
			t.Errorf("%s is missing from docs/reference/metrics.md", name)
		}
	}
}

// labelsByMetric returns the label names of every evtlog metric, even if the metric has no series.
func labelsByMetric(collectors ...prometheus.Collector) map[string][]string {
	descs := make(chan *prometheus.Desc)
	go func() {
		defer close(descs)
		for _, c := range collectors {
			c.Describe(descs)
		}
	}()
	// A Desc exposes its contents only through String.
	format := regexp.MustCompile(`fqName: "(evtlog_\w+)".*constLabels: (.*)variableLabels: (.*)`)
	labels := map[string][]string{}
	for desc := range descs {
		if m := format.FindStringSubmatch(desc.String()); m != nil {
			labels[m[1]] = labelNames(m[2] + m[3])
		}
	}
	return labels
}

// labelNames returns the names in a list of labels, without their quoted values.
func labelNames(list string) []string {
	list = regexp.MustCompile(`".*?"`).ReplaceAllString(list, "")
	return regexp.MustCompile(`\w+`).FindAllString(list, -1)
}
