package supervise

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
)

func idle(name string) Spec {
	return Spec{Name: name, Run: func(ctx context.Context, ready func()) error {
		ready()
		<-ctx.Done()
		return nil
	}}
}

// A panic in a component's actor is a defect of this package. It must cost no more than
// that component: the library would end the process.
func TestADefectOfAnActorIsContained(t *testing.T) {
	s := NewSystem(Config{})
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := s.Start(ctx, idle("bad"), idle("good")); err != nil {
		t.Fatal(err)
	}
	bad := s.layers[0][0]
	running := bad.run
	bad.tell(runEnded{run: running, outcome: outcome{err: panics{}}})
	select {
	case <-bad.ended:
	case <-ctx.Done():
		t.Fatal("the component with the defect still runs")
	}
	running.cancel(nil)
	var failed *FailedError
	if tree := s.Tree(); !errors.As(tree[0].Err, &failed) || tree[0].State != evtlog.Failed || tree[1].State != evtlog.Ready {
		t.Errorf("%+v", tree)
	}
	if err := s.Start(ctx, idle("later")); err != nil {
		t.Error(err)
	}
	if err := s.Stop(ctx); err != nil {
		t.Errorf("stop: %v", err)
	}
}

// panics is an error that cannot be looked at.
type panics struct{}

func (panics) Error() string { return "panics" }
func (panics) As(any) bool   { panic("in As") }
