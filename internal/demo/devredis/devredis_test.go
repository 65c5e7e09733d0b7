package devredis

import (
	"strings"
	"testing"
)

func TestMissingChosenServerIsAnError(t *testing.T) {
	t.Setenv(binaryVariable, "/no/such/valkey-server")
	_, err := Start(t.Context(), "", t.TempDir())
	if err == nil || !strings.Contains(err.Error(), "/no/such/valkey-server") {
		t.Fatalf("got %v", err)
	}
}
