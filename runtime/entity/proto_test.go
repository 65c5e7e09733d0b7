package entity_test

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/evtlog/evtlog/runtime/entity"
)

func TestEntityAcceptsProtobufMessagesThatHaveBeenUsed(t *testing.T) {
	t.Parallel()
	type visit struct {
		At   *timestamppb.Timestamp
		Note *structpb.Value // contains a oneof
	}
	visits, _ := startAlone(t, entity.Config[visit, visit]{Apply: func(last *visit, e visit) {
		*last = visit{proto.CloneOf(e.At), proto.CloneOf(e.Note)}
	}})
	for i := range int64(4) {
		e := visit{&timestamppb.Timestamp{Seconds: i}, structpb.NewNumberValue(float64(i))}
		if i >= 2 {
			check(t, second(proto.Marshal(e.At))) // fills the message's caches
		}
		result, err := visits.Do(t.Context(), "ada", func(visit) ([]visit, error) { return []visit{e}, nil })
		if last := result.State(); !proto.Equal(last.At, e.At) || !proto.Equal(last.Note, e.Note) {
			t.Errorf("command %d gives %v, %v", i, last, err)
		}
	}
}
