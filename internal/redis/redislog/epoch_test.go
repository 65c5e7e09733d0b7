package redislog

import "testing"

// readyState makes the stream ready without changing its records, as a recovery with a matching archive does.
func readyState(t *testing.T, l *Log) State {
	t.Helper()
	state, err := l.Epoch().State(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if state.Ready() {
		return state
	}
	state, err = l.Epoch().Begin(t.Context(), state, Checking)
	if err != nil {
		t.Fatal(err)
	}
	state.Phase, state.Settings = Ready, Settings{Archive: "test"}
	if err := l.Epoch().FinishRecovery(t.Context(), state, state.Published, state.Settings); err != nil {
		t.Fatal(err)
	}
	return state
}
