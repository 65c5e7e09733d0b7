package client_test

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
)

func ExampleNew() {
	c, err := client.New(client.Config{
		Addresses: []string{"archive-1:7461", "archive-2:7461", "archive-3:7461"},
		Cluster:   "prod",
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer c.Close()
	fmt.Println("ready; it connects at the first call")

	_, err = client.New(client.Config{Addresses: []string{"archive-1"}})
	fmt.Println(errors.Is(err, replicaapi.ErrBadRequest))
	// Output:
	// ready; it connects at the first call
	// true
}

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
