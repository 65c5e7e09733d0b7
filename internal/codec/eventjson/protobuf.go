package eventjson

import (
	"reflect"
	"strings"
)

// Protobuf messages are recognized by the layout that protoc-gen-go generates, because the root package
// must not link a third-party module.

// IsMessage reports whether t is the struct of a generated protobuf message.
func IsMessage(t reflect.Type) bool {
	if t.Kind() != reflect.Struct || t.NumField() == 0 {
		return false
	}
	first := t.Field(0).Type
	return first.Name() == "MessageState" && strings.HasPrefix(first.PkgPath(), "google.golang.org/protobuf/")
}

// IsMessageCache reports whether f is a field of the struct t that protobuf fills when a message is used. Such a
// field contains no data, may point to global descriptors, and is always valid when it is zero.
func IsMessageCache(t reflect.Type, f reflect.StructField) bool {
	return (f.Name == "state" || f.Name == "sizeCache") && IsMessage(t)
}

// IsUnknownFields reports whether f is the field in which the message t keeps the fields of a newer schema.
func IsUnknownFields(t reflect.Type, f reflect.StructField) bool {
	return f.Name == unknownFields && IsMessage(t)
}

const unknownFields = "unknownFields"

// UnknownFieldsRemedy is the advice for a message with fields of a newer schema, which JSON cannot represent.
const UnknownFieldsRemedy = "update the protobuf schema, or unmarshal the message with DiscardUnknown"

// messageLoss returns field.isLost and field.remedy for a field of a message.
func messageLoss(f reflect.StructField) (isLost func(reflect.Value) bool, remedy string) {
	const wrap = "wrap the protobuf message in entity.Proto"
	tag := f.Tag.Get("protobuf")
	opaque := tag != "" && !f.IsExported()
	optional := strings.HasSuffix(tag, ",oneof") || !strings.Contains(tag, ",proto3")
	switch {
	case f.Name == unknownFields:
		return hasValue, UnknownFieldsRemedy
	case opaque || f.Tag.Get("protobuf_oneof") != "": // even if it is not set, so that the first test reveals it
		return func(reflect.Value) bool { return true }, wrap
	case !f.IsExported():
		return hasValue, wrap
	case optional && f.Type == reflect.TypeFor[[]byte](): // omitempty would turn an empty value into an absent one
		return func(v reflect.Value) bool { return !v.IsNil() && v.Len() == 0 }, wrap
	}
	return nil, ""
}
