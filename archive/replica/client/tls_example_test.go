package client_test

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/evtlog/evtlog/archive/replica/client"
)

// A certificate and its key are read again when the files change; an absent file is
// a mistake in the configuration.
func ExampleTLS_Client() {
	conf, err := client.TLS{}.Client()
	fmt.Println(conf == nil, err)
	_, err = client.TLS{Cert: "game.pem", Key: "game.key", CA: "absent.pem"}.Client()
	fmt.Println(errors.Is(err, fs.ErrNotExist))
	// Output:
	// true <nil>
	// true
}
