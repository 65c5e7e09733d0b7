package redact

import "testing"

func TestURLsMasksCredentials(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"s3://id:secret@b/p":                              "s3://xxxxx@b/p",
		"stat /srv/s3:/id:se/c@ret@b: not found":          "stat /srv/s3:/xxxxx@b: not found",
		`Get "https://secret@a", redis://:secret@b`:       `Get "https://xxxxx@a", redis://xxxxx@b`,
		"redis://:sec?r=et@host":                          "redis://xxxxx",
		"unix://:secret@/run/redis.sock?db=1":             "unix://xxxxx@/run/redis.sock?db=1",
		"redis+sentinel://a,b/m?sentinel_password=secret": "redis+sentinel://a,b/m?xxxxx",
		"s3://b?endpoint=https://id:secret@host":          "s3://xxxxx",
		"s3://b?endpoint=https://id:secret%40host":        "s3://b?xxxxx",
		"s3://b?endpoint=https://host?token=secret":       "s3://b?xxxxx",
		"s3://b#secret":                                   "s3://b#xxxxx",
	} {
		if got := URLs(text); got != want || URLs(got) != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

func TestURLsKeepsOtherText(t *testing.T) {
	t.Parallel()
	const text = "s3://b/p?endpoint=http://host:9000&region=eu, unix:///home/ada@corp/redis.sock or http:// for ada@example.com"
	if got := URLs(text); got != text {
		t.Errorf("got %s", got)
	}
}
