package entity

import (
	"testing"
	"unsafe"
)

func TestActiveKeyDoesNotRetainItsRecord(t *testing.T) {
	t.Parallel()
	record := "ada, followed by a large event"
	q, _, err := newQueues[int, int](1, nil).add(record[:3], &call[int, int]{})
	if err != nil {
		t.Fatal(err)
	}
	if unsafe.StringData(q.key) == unsafe.StringData(record) {
		t.Error("the entity's key shares the memory of the record")
	}
}
