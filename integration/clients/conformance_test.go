//go:build conformance

package clients

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// result is one test of the suite.
type result struct {
	FullName, Status string
	FailureMessages  []string
}

// TestConformance runs the public test suite of the Durable Streams protocol against "evtlog serve"
// twice: unchanged, and with the bodies translated by testdata/conformance/translate.js. Each
// failure must be explained by an unsupported feature, and the counts must match docs/develop/clients.md.
func TestConformance(t *testing.T) {
	p := buildProgram(t)
	plain, translated := runSuite(t, p, false), runSuite(t, p, true)
	counts, total := map[string]int{}, 0
	for i, r := range translated {
		switch {
		case r.Status != "passed" && r.Status != "failed":
			continue
		case plain[i].Status == "passed":
			counts["pass unchanged"]++
		case r.Status == "passed":
			counts["pass only with the adapter"]++
		default:
			counts[featureOf(r)]++
			t.Logf("%s: %s: %s", featureOf(r), r.FullName, r.message())
		}
		total++
	}
	want := []string{fmt.Sprintf("Of its %d tests", total)}
	for row, n := range counts {
		want = append(want, fmt.Sprintf("| %d | %s", n, row))
	}
	page, err := os.ReadFile("../../docs/develop/clients.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range want {
		if !strings.Contains(string(page), text) {
			t.Errorf("docs/develop/clients.md does not say %q", text)
		}
	}
}

func (r result) message() string {
	message, _, _ := strings.Cut(strings.Join(r.FailureMessages, " "), "\n")
	return message
}

// features lists the unsupported features. name is the start of a table row in docs/develop/clients.md, and
// pattern matches the name or message of a test that fails for lack of the feature.
var features = []struct{ name, pattern string }{
	{"need forks", `^Fork`},
	{"need a stream to be closed", `^Stream Closure`},
	{"need a time to live", `TTL|Expires-At`},
	{"need `Stream-Seq`", `Stream-Seq| seq ordering|sequence ordering|seq values|with sequence numbers|headers with different casing`},
	{"need `DELETE`", `(?i)delete`},
	{"need a stream of another content type", `different config|content-type (mis)?match|base64|binary streams|expected 415`},
	{"need the headers", `Location header|Cross-Origin-Resource-Policy|CORS preflight`},
	{"needs 400", `epoch increase with seq != 0`},
}

// featureOf returns the first feature that explains a failure.
func featureOf(r result) string {
	for _, f := range features {
		if regexp.MustCompile(f.pattern).MatchString(r.FullName + ": " + r.message()) {
			return f.name
		}
	}
	return "no known feature"
}

func runSuite(t *testing.T, p program, translate bool) (results []result) {
	t.Helper()
	s := startServer(t, p, "", `max_streams: 5000, streams: [{name: "v1/stream/*"}]`)
	defer s.stop(syscall.SIGKILL)
	report := filepath.Join(t.TempDir(), "report.json")
	const script = `npm ls >/dev/null || npm ci --no-audit --no-fund; npx vitest run --testTimeout=30000 --reporter=json --outputFile="$0"`
	suite := exec.CommandContext(t.Context(), "sh", "-c", script, report)
	suite.Dir, suite.Env = "testdata/conformance", append(os.Environ(), "SERVER="+s.url(), fmt.Sprint("TRANSLATE=", translate))
	out, _ := suite.CombinedOutput() // the suite exits with an error if any test fails, which is expected
	text, err := os.ReadFile(report)
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	var files struct {
		TestResults []struct{ AssertionResults []result }
	}
	if err := json.Unmarshal(text, &files); err != nil {
		t.Fatal(err)
	}
	for _, file := range files.TestResults {
		results = append(results, file.AssertionResults...)
	}
	return results
}
