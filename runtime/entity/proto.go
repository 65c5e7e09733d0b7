package entity

import (
	"fmt"
	"reflect"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/evtlog/evtlog/internal/codec/eventjson"
)

// Proto stores a protobuf message in protobuf's canonical JSON form. Use it as an event, or as a field
// of an event or a state. It also works with evtlog.Marshal and handlers. M must be a pointer to a
// generated message, such as *shoppb.Order.
//
// A message without Proto is encoded like any other struct, which is rejected if the message has a oneof
// or uses the opaque API. The two encodings differ, so choose one before you store the first event.
type Proto[M proto.Message] struct {
	// Message is stored as null if it is nil.
	Message M
}

// MarshalJSON implements json.Marshaler. It fails if the message has unknown fields, which JSON would lose.
func (p Proto[M]) MarshalJSON() ([]byte, error) {
	message := p.Message.ProtoReflect()
	if !message.IsValid() {
		return []byte("null"), nil
	}
	if err := protorange.Range(message, rejectUnknownFields); err != nil {
		return nil, err
	}
	return protojson.Marshal(p.Message)
}

func rejectUnknownFields(at protopath.Values) error {
	message, isMessage := at.Index(-1).Value.Interface().(protoreflect.Message)
	if isMessage && len(message.GetUnknown()) > 0 {
		return fmt.Errorf("JSON would lose the unknown fields of %s; %s", message.Descriptor().FullName(), eventjson.UnknownFieldsRemedy)
	}
	return nil
}

// UnmarshalJSON implements json.Unmarshaler. It rejects fields that the message does not declare.
func (p *Proto[M]) UnmarshalJSON(data []byte) error {
	if string(data) == "null" {
		return nil
	}
	p.Message = p.Message.ProtoReflect().New().Interface().(M)
	return protojson.Unmarshal(data, p.Message)
}

func (Proto[M]) wrapsMessage() {}

// isProtobuf reports whether t is a generated message or a [Proto].
func isProtobuf(t reflect.Type) bool {
	return eventjson.IsMessage(t) || t.Implements(reflect.TypeFor[interface{ wrapsMessage() }]())
}
