package privateredis

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/evtid"
)

func command(words ...string) string {
	text := fmt.Sprintf("*%d\r\n", len(words))
	for _, w := range words {
		text += fmt.Sprintf("$%d\r\n%s\r\n", len(w), w)
	}
	return text
}

func xadd(n int) string { return command("XADD", orders, entry(n), "data", value(n)) }

func scanText(t *testing.T, path, text string) (extent, heads) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	h := heads{}
	e, err := scan(path, h)
	if err != nil {
		t.Fatal(err)
	}
	return e, h
}

func TestUnfinishedWriteIsTheTailAtEveryLength(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "aof")
	whole, write := xadd(1), command("MULTI")+xadd(2)+xadd(3)+command("EXEC")
	for n := range len(write) {
		for _, rest := range []string{"", strings.Repeat("\x00", 512), "\xff*\n$garbage\r\n"} {
			e, h := scanText(t, path, whole+write[:n]+rest)
			if e.intact != int64(len(whole)) || e.resumes || h["shop/orders"] != id(1) {
				t.Fatalf("%q, then %q: %+v, %v", write[:n], rest, e, h)
			}
		}
	}
}

func TestDamageBeforeACommandIsNeverTheTail(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "aof")
	for i := range len(xadd(2)) {
		for _, b := range []byte{0, '9', '\n'} {
			damaged := []byte(xadd(2))
			damaged[i] = b
			if e, _ := scanText(t, path, xadd(1)+string(damaged)+xadd(3)); e.intact < e.size && !e.resumes {
				t.Fatalf("%q: %+v", damaged, e)
			}
		}
	}
}

func TestHeads(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		text string
		want heads
	}{
		"a large value":  {command("xadd", orders, entry(2), "data", strings.Repeat("x", 200_000)), heads{"shop/orders": id(2)}},
		"a trim":         {command("XADD", orders, "MINID", "=", entry(1), entry(2), "a", "b"), heads{"shop/orders": id(2)}},
		"an empty one":   {command("XADD", orders, "MAXLEN", "0", "0-1", "x", "y"), heads{}},
		"a late stream":  {command("XADD", orders+":late:g", entry(2), "a", "b"), heads{}},
		"dead letters":   {command("XADD", orders+".dead", entry(2), "a", "b"), heads{"shop/orders.dead": id(2)}},
		"a foreign id":   {command("XADD", "jobs", "5-1", "a", "b"), heads{"jobs": evtid.Max}},
		"a deletion":     {xadd(1) + command("UNLINK", "other", orders), heads{}},
		"a wipe":         {xadd(1) + command("FLUSHALL"), heads{}},
		"a copy":         {xadd(1) + command("COPY", orders, "jobs"), heads{"shop/orders": id(1), "jobs": id(1)}},
		"a restored key": {command("RESTORE", orders, "0", "bytes"), heads{"shop/orders": evtid.Max}},
	} {
		if e, h := scanText(t, filepath.Join(t.TempDir(), "aof"), c.text); e.intact != e.size || !maps.Equal(h, c.want) {
			t.Errorf("%s: %+v, %v", name, e, h)
		}
	}
}
