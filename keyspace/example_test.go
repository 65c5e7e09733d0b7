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
	// true invalid stream name "feed:archived": must contain only A-Z a-z 0-9 . _ - (found ":" at byte 4)
}

func ExampleJobKey() {
	key, err := keyspace.JobKey("cm", "JOB0KHTOWnGLuC")
	fmt.Println(key, err)
	_, err = keyspace.JobKey("cm", "not an id")
	fmt.Println(err)
	// Output:
	// emq:{cm}:job:JOB0KHTOWnGLuC <nil>
	// invalid job: malformed ID "not an id": must be 14 bytes long
}
