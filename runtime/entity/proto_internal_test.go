package entity

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/evtlog/evtlog"
)

// bareOneof is a message with a oneof that, like most generated messages, has no JSON methods.
type bareOneof structpb.Value

func TestProtobufEventIsStoredWholeOrRejected(t *testing.T) {
	t.Parallel()
	newer := &timestamppb.Timestamp{}
	newer.ProtoReflect().SetUnknown([]byte{0x18, 1})
	for want, event := range map[string]any{
		`{"seconds":1}`:          proto.CloneOf(&timestamppb.Timestamp{Seconds: 1}),
		`"1970-01-01T00:00:01Z"`: Proto[*timestamppb.Timestamp]{&timestamppb.Timestamp{Seconds: 1}},
		`["tea",null]`:           []Proto[*structpb.Value]{{structpb.NewStringValue("tea")}, {}},
		"Kind; wrap":             &bareOneof{},
		"unknownFields; update":  newer,
		"Timestamp; update":      Proto[*timestamppb.Timestamp]{newer},
	} {
		fields, err := evtlog.Marshal(event)
		if err != nil {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%T: the error is %v, want %s", event, err, want)
			}
			continue
		}
		decoded, err := new(Config[int, any]).roundTrip(event, fields)
		if fields[0].Value != want || !haveEqualData(&event, &decoded) {
			t.Errorf("%T is stored as %s, and read as %v, %v", event, fields, decoded, err)
		}
	}
}

func TestSnapshotOfProtobufMessages(t *testing.T) {
	t.Parallel()
	type state struct {
		Times []*timestamppb.Timestamp
		Notes []Proto[*structpb.Value]
	}
	if lost := shapeOf(reflect.TypeFor[state]()).lostField; lost != "" {
		t.Errorf("%s counts as lost", lost)
	}
	if shapeOf(reflect.TypeFor[bareOneof]()).lostField == "" {
		t.Error("a oneof without Proto is accepted")
	}
	at, note := &timestamppb.Timestamp{Seconds: 1}, structpb.NewStringValue("tea")
	for want, s := range map[string]state{
		"<nil>":      {[]*timestamppb.Timestamp{proto.CloneOf(at), proto.CloneOf(at)}, []Proto[*structpb.Value]{{note}, {proto.CloneOf(note)}}},
		"share data": {Notes: []Proto[*structpb.Value]{{note}, {note}}},
	} {
		if _, err := encodeSnapshot(version[state]{state: &s}, "1"); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("the error is %v, want %s", err, want)
		}
	}
}
