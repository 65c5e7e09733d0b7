package committed

import (
	"flag"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/long"
)

var records = flag.Uint("records", 2, "the number of records in the scenarios of TestLongRulesHold, at most 3")

type scenario struct {
	name string
	config
}

func expect(t *testing.T, holds bool, scenarios []scenario) {
	long.Test(t)
	for _, s := range scenarios {
		t.Run(s.name, func(t *testing.T) {
			result := s.explore()
			t.Logf("\n%s", result)
			if holds != (result.Broken == "") {
				t.Fail()
			}
		})
	}
}

func TestLongRulesHold(t *testing.T) {
	ids := uint8(*records)
	expect(t, true, []scenario{
		{"idempotency", config{ids: ids, faults: 2, keyed: true}},
		{"IfLast", config{ids: ids, faults: 2, conditional: true}},
		{"retry", config{ids: ids, faults: 2, retry: true}},
		{"group with Commit", config{ids: ids, faults: 2, commit: true, group: true}},
		{"group without Commit", config{ids: ids, faults: 2, group: true}},
		{"everything", config{ids: ids, faults: 1, commit: true, group: true, keyed: true, conditional: true, retry: true}},
		{"split brain, idempotency", config{ids: ids, splitBrain: true, keyed: true}},
		{"split brain, IfLast", config{ids: ids, splitBrain: true, conditional: true}},
		{"split brain, retry", config{ids: ids, splitBrain: true, retry: true}},
		{"split brain, group", config{ids: ids, splitBrain: true, commit: true, group: true}},
		{"three faults, one record fewer", config{ids: ids - 1, faults: 3, commit: true, group: true, keyed: true, conditional: true}},
		{"harmless restarts", config{ids: ids, faults: 2, onlyRestarts: true, keyed: true, conditional: true, group: true, wantOrder: true, wantNoUndo: true}},
	})
}

func TestLongEachRuleIsNeeded(t *testing.T) {
	expect(t, false, []scenario{
		{"read bound", config{ids: 3, faults: 1, commit: true, group: true, noReadBound: true}},
		{"same epoch at release", config{ids: 3, faults: 1, commit: true, group: true, noReleaseCheck: true}},
		{"blocks in sequence", config{ids: 4, faults: 1, keyed: true, retry: true, noBlockChain: true}},
		{"server check", config{ids: 3, faults: 1, noServerCheck: true}},
		{"marker", config{ids: 3, faults: 1, noMarker: true}},
		{"check in publish", config{ids: 3, faults: 1, noPublishCheck: true}},
		{"check in atomic append", config{ids: 3, faults: 2, keyed: true, noGuardCheck: true}},
		{"check in recovery", config{ids: 3, faults: 2, keyed: true, noRecoveryCheck: true}},
		{"full comparison", config{ids: 3, faults: 1, retry: true, noCompare: true}},
		{"rollback for idempotency", config{ids: 3, faults: 1, keyed: true, noUndo: true}},
		{"rollback for IfLast", config{ids: 3, faults: 1, conditional: true, noUndo: true}},
		{"key restore", config{ids: 3, faults: 1, keyed: true, noKeyRestore: true}},
		{"trim mark", config{ids: 3, faults: 1, noTrimMark: true}},
		{"XSETID", config{ids: 3, faults: 1, noSetID: true}},
		{"position cap", config{ids: 3, faults: 1, group: true, noPositionCap: true}},
		{"reserved ids after a loss", config{ids: 3, faults: 1, noReservation: true}},
		{"reserved ids with two primaries", config{ids: 3, splitBrain: true, noReservation: true}},
		{"proof before a new id", config{ids: 3, faults: 1, retry: true, noRetryProof: true}},
	})
}

// Without Commit, a group can pass a hole, and recovery can undo an acknowledged atomic append.
func TestLongLimitsWithoutCommit(t *testing.T) {
	expect(t, false, []scenario{
		{"order", config{ids: 3, faults: 1, group: true, wantOrder: true}},
		{"rollback", config{ids: 3, faults: 1, conditional: true, wantNoUndo: true}},
	})
}
