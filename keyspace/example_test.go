package keyspace_test

import (
	"errors"
	"fmt"

	"github.com/evtlog/evtlog/keyspace"
)

func ExampleStreamName() {
	feed := keyspace.StreamName("cm/feed")
	fmt.Println(feed, feed.Key(), feed.Dead().Key())
	fmt.Println(keyspace.Slot(feed.Key()) == keyspace.Slot(keyspace.Events("cm")))

	err := keyspace.StreamName("cm/feed:archived").Check()
	var rejected *keyspace.NameError
	fmt.Println(errors.As(err, &rejected), err)
	// Output:
	// cm/feed emq:{cm}:stream:feed emq:{cm}:stream:feed.dead
	// true
	// true keyspace: stream name "feed:archived" rejected: byte 4 (":"): only A-Z a-z 0-9 . _ - are allowed
}

func ExampleJobKey() {
	key, err := keyspace.JobKey("cm", "JOB0KHTOWnGLuC")
	fmt.Println(key, err)
	_, err = keyspace.JobKey("cm", "not an id")
	fmt.Println(err)
	// Output:
	// emq:{cm}:job:JOB0KHTOWnGLuC <nil>
	// keyspace: job id: evtid: malformed id "not an id": it must be 14 bytes
}
