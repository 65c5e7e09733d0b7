package transfers

import "testing"

func TestCostRulesTellGrowthFromASlowMachine(t *testing.T) {
	t.Parallel()
	cpu := quantity{name: "CPU time", steady: true}
	month := func(archiveKB float64, cpuSamples ...float64) costs {
		return costs{cpu: cpuSamples, archiveSize: {archiveKB}, bucketSize: {1}, retained: {1}, tombstones: {1}}
	}
	for name, c := range map[string]struct {
		early, late costs
		isViolation bool
	}{
		"the machine slows down":       {month(1, 1, 3, 3), month(1, 3, 3, 3), false},
		"growth despite a slow sample": {month(1, 1, 9, 1), month(1, 1.6, 1.6, 1.6), true},
		"the disk grows by itself":     {month(1, 1), month(2, 1), true},
	} {
		if err := checkCosts(c.early, c.late); (err != nil) != c.isViolation {
			t.Errorf("%s: got %v, want a violation: %t", name, err, c.isViolation)
		}
	}
}
