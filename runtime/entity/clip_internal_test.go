package entity

import "testing"

func TestReslicingCannotReachLostElements(t *testing.T) {
	t.Parallel()
	undone := []*int{new(5), new(7)}[:1]
	if copied := *mustCopy(&undone); cap(copied) != 1 {
		t.Errorf("the copy can be extended to %v", copied[:cap(copied)])
	}
	data, err := encodeSnapshot(version[[]int]{state: new([]int{1, 2, 3, 4}[:3])}, "1")
	if err != nil {
		t.Fatal(err)
	}
	restored, _ := decodeSnapshot[[]int]([]byte(data), "1")
	if list := *restored.state; cap(list) != 3 {
		t.Errorf("the snapshot can be extended to %v", list[:cap(list)])
	}
}
