package redistest

import "testing"

func TestClusterMovesASlot(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, 2)
	slot := 3300 // of "b"
	owner, replica := c.Owner(t, slot)
	if owner != c.Masters[0] || replica != c.Replicas[0] {
		t.Fatal("slot 3300 is not where it was put")
	}
	owner.Do("SET", "b", "1")
	moved := false
	c.MoveSlot(t, slot, c.Masters[1], func() { moved = true })
	if got := c.Masters[1].Do("GET", "b"); got != "1" || !moved {
		t.Errorf("the key is %q", got)
	}
}

func TestSentinelsNameThePrimary(t *testing.T) {
	t.Parallel()
	w := StartSentinels(t)
	if w.Primary() != w.Servers[0] {
		t.Errorf("the sentinel names %v", w.Primary())
	}
}
