package snapshotstore

import (
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestRemovalWaitsForAReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := storeWith(t, "ada", "bob")
		readForASecond := func(key string) {
			reader, err := os.Open(s.path(orders, key))
			check(t, err)
			time.AfterFunc(time.Second, func() { reader.Close() })
		}
		readForASecond("ada")
		_, err := s.BeginErase(t.Context(), orders, []string{"ada"})
		check(t, err)
		wantOnDisk(t, s, "bob")

		readForASecond("bob")
		_, err = s.BeginDelete(orders)
		check(t, err)
		wantOnDisk(t, s)
	})
}
