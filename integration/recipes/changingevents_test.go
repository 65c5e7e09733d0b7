package recipes

import (
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

type WalletEvent any

// DepositedV1 is the former Deposited. It is still needed to read old records.
type DepositedV1 struct {
	Euros int `json:"euros"`
}

func (e DepositedV1) Upcast() WalletEvent { return Deposited{Cents: 100 * e.Euros} }

type Deposited struct {
	Cents int `json:"cents"`
}

var walletEvents = evtlog.Types[WalletEvent]{
	"deposited":    DepositedV1{},
	"deposited.v2": Deposited{},
}

type Wallet struct{ Cents int }

func (w *Wallet) Apply(event WalletEvent) {
	if e, ok := event.(Deposited); ok {
		w.Cents += e.Cents
	}
}

func TestStoredDepositsAreStillUnderstood(t *testing.T) {
	rt := evtlogtest.Start(t, runtime.Config{})
	stream := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "bank/wallets"})
	wallets := evtlogtest.Entities(t, stream, entity.Config[Wallet, WalletEvent]{
		Apply: (*Wallet).Apply, Types: walletEvents,
	})
	for name, data := range map[string]string{
		"deposited":    `{"euros":2}`,
		"deposited.v2": `{"cents":50}`,
	} {
		_, err := stream.Key("ada").Append(runtime.ForceAppend(t.Context()), evtlog.F("type", name), evtlog.F("data", data))
		if err != nil {
			t.Fatal(err)
		}
	}

	if wallet, _, err := wallets.State(t.Context(), "ada"); wallet.Cents != 250 {
		t.Errorf("got %+v, %v; want 250 cents", wallet, err)
	}
}

// walletRelease is a process that runs one release of the application.
type walletRelease struct {
	*entity.Entities[Wallet, WalletEvent]
	t *testing.T
}

func startRelease(t *testing.T, redisURL string, types evtlog.Types[WalletEvent], apply func(*Wallet, WalletEvent)) walletRelease {
	rt := must(runtime.Start(wait.Context(t), runtime.Config{Redis: runtime.Redis{URL: redisURL}}))
	t.Cleanup(func() { rt.Stop(wait.Context(t)) })
	stream := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "bank/wallets"})
	return walletRelease{evtlogtest.Entities(t, stream, entity.Config[Wallet, WalletEvent]{Apply: apply, Types: types}), t}
}

func startOriginalRelease(t *testing.T, redisURL string) walletRelease {
	type Deposited struct {
		Euros int `json:"euros"`
	}
	apply := func(w *Wallet, e WalletEvent) { w.Cents += 100 * e.(Deposited).Euros }
	return startRelease(t, redisURL, evtlog.Types[WalletEvent]{"deposited": Deposited{}}, apply)
}

func (r walletRelease) store(event WalletEvent) {
	must(r.Do(r.t.Context(), "ada", func(Wallet) ([]WalletEvent, error) { return []WalletEvent{event}, nil }))
}

func (r walletRelease) wantCents(want int) {
	r.t.Helper()
	if wallet, _, err := r.State(r.t.Context(), "ada"); wallet.Cents != want {
		r.t.Errorf("got %+v, %v; want %d cents", wallet, err, want)
	}
}

func (r walletRelease) wantError() {
	r.t.Helper()
	wallet, _, err := r.State(r.t.Context(), "ada")
	if err == nil {
		r.t.Errorf("got %+v from events that the release does not understand", wallet)
	}
	r.t.Log(err)
}

func TestAFieldIsAddedInTwoReleases(t *testing.T) {
	type Deposited struct {
		Euros int    `json:"euros"`
		Note  string `json:"note,omitzero"`
	}
	url := redistest.Start(t).URL()
	original := startOriginalRelease(t, url)
	apply := func(w *Wallet, e WalletEvent) { w.Cents += 100 * e.(Deposited).Euros }
	next := startRelease(t, url, evtlog.Types[WalletEvent]{"deposited": Deposited{}}, apply)

	next.store(Deposited{Euros: 2})
	original.wantCents(200)
	next.store(Deposited{Euros: 1, Note: "a gift"})
	next.wantCents(300)
	original.wantError()
}

func TestATypeIsReplacedInTwoReleases(t *testing.T) {
	url := redistest.Start(t).URL()
	original := startOriginalRelease(t, url)
	first := startRelease(t, url, walletEvents, (*Wallet).Apply)
	first.store(DepositedV1{Euros: 2})
	original.wantCents(200)
	first.wantCents(200)

	second := startRelease(t, url, walletEvents, (*Wallet).Apply)
	second.store(Deposited{Cents: 50})
	first.wantCents(250)
	second.wantCents(250)
	original.wantError()
}

func TestAMistakenRecordIsReplaced(t *testing.T) {
	rt := evtlogtest.Start(t, runtime.Config{})
	stream := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "bank/wallets"})
	id, err := stream.Key("bob").Append(t.Context(), evtlog.F("data", `{"cents":500}`))
	if err != nil {
		t.Fatal(err)
	}
	manualCredit := id.String()

	cfg := entity.Config[Wallet, WalletEvent]{Apply: (*Wallet).Apply, Types: walletEvents}
	cfg.OnUndecodable = func(r evtlog.Record, err error) ([]WalletEvent, error) {
		if r.ID.String() == manualCredit {
			return []WalletEvent{Deposited{Cents: 500}}, nil // or no events, to skip the record
		}
		return nil, err
	}

	if wallet, _, err := evtlogtest.Entities(t, stream, cfg).State(t.Context(), "bob"); wallet.Cents != 500 {
		t.Errorf("got %+v, %v; want 500 cents", wallet, err)
	}
}
