package explore

import "testing"

func TestLateGroupIsGivenEverything(t *testing.T) {
	t.Parallel()
	for name, order := range map[string]LateOrder{
		"two members":                            {},
		"one of them reads the live stream only": {OneForeign: true},
		"only other programs use the group":      {AllForeign: true},
	} {
		t.Run(name, func(t *testing.T) { holds(t, Late(order)) })
	}
}

func TestWrongLateOrders(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		order LateOrder
		want  string
	}{
		"XTRIM alone": {LateOrder{BareTrim: true}, "skipped"},
		"pending entries stay where they are trimmed":                             {LateOrder{LeavePending: true}, "skipped"},
		"pending entries are moved for any member to take":                        {LateOrder{DropOwner: true}, "mixed"},
		"check the group, then trim: acknowledged in between":                     {LateOrder{CheckThenTrim: true}, "parallel"},
		"a late group keeps its position: a foreign member reads on":              {LateOrder{OneForeign: true, KeepPosition: true}, "parallel"},
		"fill without a check of the late stream":                                 {LateOrder{BlindFill: true, ThreeRecords: true}, "mixed"},
		"see that the rest is live, then return: trimmed in between":              {LateOrder{CheckThenReturn: true}, "skipped"},
		"return before everything is read":                                        {LateOrder{ReturnUnread: true}, "mixed"},
		"look for an entry in the late stream first: it is moved in the meantime": {LateOrder{LateFirst: true}, "disowned"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) { breaks(t, Late(tt.order), tt.want) })
	}
}

func TestServerForgets(t *testing.T) {
	t.Parallel()
	for name, order := range map[string]ForgetOrder{
		"a group":       {ThreeRecords: true},
		"and a reader":  {Reader: true},
		"two archivers": {TwoArchivers: true},
		"twice":         {Twice: true},
	} {
		t.Run(name, func(t *testing.T) { holds(t, Forget(order)) })
	}
}

func TestWrongForgetOrders(t *testing.T) {
	t.Parallel()
	tests := map[string]ForgetOrder{
		"publish without sending groups back":              {NoCompare: true},
		"publish what was read before the server forgot":   {AnyServer: true},
		"publish what another archiver appended":           {PublishOthers: true, TwoArchivers: true},
		"records are missing from the newest one left on":  {NewestLeft: true},
		"a group behind the missing records stays there":   {StayAhead: true},
		"a reader trusts a server that came back":          {Reader: true, TrustServer: true},
		"a reader, and an append to the archive meanwhile": {Reader: true, AppendMeanwhile: true},
	}
	for name, order := range tests {
		t.Run(name, func(t *testing.T) { breaks(t, Forget(order), "deadlock") })
	}
}
