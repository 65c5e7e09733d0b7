package recordjson

import (
	"runtime"
	"strings"
	"testing"
)

// The test is not parallel, because it measures the whole process.
func TestParsingARecordNeedsMemoryInProportionToItsText(t *testing.T) {
	repeat := func(item string) string { return strings.Repeat(item, (256<<10)/len(item)) }
	for name, text := range map[string]string{
		"empty fields":    `{"fields":{` + repeat(`"":"",`) + `"":""}}`,
		"repeated data":   `{` + repeat(`"data":1,`) + `"data":1}`,
		"escapes":         `{"fields":{"a":"` + repeat(`\n`) + `"}}`,
		"empty pairs":     `{"fields_base64":[` + repeat(`[],`) + `[]]}`,
		"many pairs":      `{"fields_base64":[` + repeat(`["",""],`) + `["",""]]}`,
		"one long pair":   `{"fields_base64":[[` + repeat(`"",`) + `""]]}`,
		"nested brackets": `{"data":` + strings.Repeat("[", 9000) + strings.Repeat("]", 9000) + `}`,
	} {
		body := []byte(text)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, _ = ParseRecord(body)
		runtime.ReadMemStats(&after)
		used := int(after.TotalAlloc-before.TotalAlloc) + max(0, int(after.StackInuse)-int(before.StackInuse))
		if used > 12*len(body) {
			t.Errorf("%s: parsing %d bytes used %d bytes of memory", name, len(body), used)
		}
	}
}
