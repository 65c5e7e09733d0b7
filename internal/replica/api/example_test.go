package api_test

import (
	"errors"
	"fmt"

	"github.com/evtlog/evtlog/internal/replica/api"
)

// A certificate and its key are read again when the files change; an absent file is
// a mistake in the configuration.
func ExampleTLS_Client() {
	conf, err := api.TLS{}.Client()
	fmt.Println(conf == nil, err)
	_, err = api.TLS{Cert: "game.pem", Key: "game.key", CA: "absent.pem"}.Client()
	fmt.Println(errors.Is(err, api.ErrBadRequest))
	// Output:
	// true <nil>
	// true
}
