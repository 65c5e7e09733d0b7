package httpclient

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/evtid"
)

func TestReceiptsMatchGeneratedIDs(t *testing.T) {
	t.Parallel()
	var minter evtid.Minter
	ids := make([]evtid.ID, evtid.MaxSeq+10) // they carry over into the next millisecond
	for i := range ids {
		ids[i], _ = minter.Mint(evtid.EpochMillis+1000, 7)
	}
	for i, r := range receiptsThrough(minter.Last(), len(ids)) {
		if r.ID != ids[i] {
			t.Fatalf("receipt %d is %s, want %s", i, r.ID, ids[i])
		}
	}
}

func TestUntrustedCertificateErrorNamesServerAndRemedy(t *testing.T) {
	t.Parallel()
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()
	client, err := New(server.URL, "")
	if err != nil {
		t.Fatal(err)
	}
	_, err = client.Backup(t.Context())
	text := fmt.Sprint(err)
	if !strings.HasPrefix(text, "request to "+server.URL+" failed: ") || !strings.Contains(text, "SSL_CERT_FILE") {
		t.Errorf("got %s", text)
	}
}
