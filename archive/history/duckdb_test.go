package history

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/long"
)

// DuckDB checks a JSON column while it reads it, so one value that it rejects fails every query.
func TestLongDuckDBReadsEveryEvent(t *testing.T) {
	long.Test(t)
	w, dir := newFixture(t), t.TempDir()
	w.Archive = must(New(archivetest.NewMemory(), Config{Bucket: dir}))
	odd := []string{
		`"hi \ud83d"`, `"\uDE00"`, `{"\ud83d":1}`, `"\ude00\ud83d"`, `"\ud83d\u0041"`, `"\ud83d\ude00"`, `"\\ud83d"`,
		`"\u0000\uffff\/"`, "\"\x7f\uffff\U0010ffff\"", "1e999", "-0.0E-999", strings.Repeat("9", 400), "{\"a\":1,\r\n\t\"a\":2}",
		strings.Repeat("[", 9000) + strings.Repeat("]", 9000),
	}
	odd = slices.Repeat(odd, 30) // enough for several pages in each column
	for i, value := range odd {
		w.want = append(w.want, evtlog.Record{ID: id(i + 1), Fields: []evtlog.Field{evtlog.F("key", "k3"), evtlog.F("type", "paid"), evtlog.F("data", ` {"total":1,"odd":`+value+"}\n")}})
	}
	must(w.Append(w.ctx, stream, evtid.ID{}, w.want))
	check(w.moveToBucket(evtid.Max))
	w.checkAll()
	query := fmt.Sprintf(`SELECT sum((data->>'total')::INT) FROM '%s/%s/*.parquet' WHERE type = 'paid'`, dir, stream)
	out, err := exec.CommandContext(w.ctx, "duckdb", "-csv", "-noheader", "-c", query).CombinedOutput()
	if strings.TrimSpace(string(out)) != fmt.Sprint(len(odd)) {
		t.Fatalf("%s: %s, %v; want %d", query, out, err, len(odd))
	}
}
