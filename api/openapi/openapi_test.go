package openapi_test

import (
	"maps"
	"path"
	"slices"
	"testing"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/reflect/protoreflect"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/openapi"
)

type schema struct {
	Ref        string `yaml:"$ref"`
	Type       string
	Enum       []string
	Items      *schema
	Properties map[string]schema
	Required   []string
}

type body struct {
	Content map[string]struct{ Schema schema }
}

type description struct {
	Paths map[string]struct {
		Post struct {
			RequestBody body `yaml:"requestBody"`
			Responses   map[string]body
		}
	}
	Components struct{ Schemas map[string]schema }
}

func TestOpenAPIMatchesTheProto(t *testing.T) {
	var d description
	if err := yaml.Unmarshal([]byte(openapi.YAML), &d); err != nil {
		t.Fatal(err)
	}
	methods := 0
	for _, name := range []protoreflect.Name{"LockService", "HistoryService"} {
		service := dlmv1.File_dlm_v1_dlm_proto.Services().ByName(name)
		methods += service.Methods().Len()
		for i := range service.Methods().Len() {
			method := service.Methods().Get(i)
			post := d.Paths["/"+string(service.FullName())+"/"+string(method.Name())].Post
			d.checkMessage(t, post.RequestBody.Content["application/json"].Schema, method.Input())
			d.checkMessage(t, post.Responses["200"].Content["application/json"].Schema, method.Output())
		}
	}
	if len(d.Paths) != methods {
		t.Errorf("%d paths for %d methods", len(d.Paths), methods)
	}
	d.checkMessage(t, d.Components.Schemas["Status"].Properties["details"].Items.Properties["debug"], new(dlmv1.Error).ProtoReflect().Descriptor())
}

func (d description) resolve(s schema) schema {
	if s.Ref != "" {
		return d.Components.Schemas[path.Base(s.Ref)]
	}
	return s
}

func (d description) checkMessage(t *testing.T, ref schema, message protoreflect.MessageDescriptor) {
	if ref.Ref != "#/components/schemas/"+string(message.Name()) {
		t.Errorf("%s is described by %q", message.Name(), ref.Ref)
	}
	if message.ParentFile().Package() == "google.protobuf" {
		return
	}
	s := d.resolve(ref)
	var names []string
	for i := range message.Fields().Len() {
		field := message.Fields().Get(i)
		names = append(names, field.JSONName())
		d.checkField(t, s.Properties[field.JSONName()], field)
	}
	for _, name := range slices.AppendSeq(slices.Clone(s.Required), maps.Keys(s.Properties)) {
		if !slices.Contains(names, name) {
			t.Errorf("%s has no field %s", message.Name(), name)
		}
	}
}

var jsonTypes = map[protoreflect.Kind]string{
	protoreflect.StringKind: "string", protoreflect.Int64Kind: "string", protoreflect.Fixed64Kind: "string",
	protoreflect.EnumKind: "string", protoreflect.Int32Kind: "integer", protoreflect.BoolKind: "boolean",
}

func (d description) checkField(t *testing.T, s schema, field protoreflect.FieldDescriptor) {
	if field.IsList() {
		if s.Type != "array" || s.Items == nil {
			t.Errorf("%s is not described as an array", field.FullName())
			return
		}
		s = *s.Items
	}
	if field.Message() != nil {
		d.checkMessage(t, s, field.Message())
		return
	}
	var values []string
	if enum := field.Enum(); enum != nil {
		for i := range enum.Values().Len() {
			values = append(values, string(enum.Values().Get(i).Name()))
		}
	}
	if s = d.resolve(s); s.Type == "" || s.Type != jsonTypes[field.Kind()] || !slices.Equal(s.Enum, values) {
		t.Errorf("%s is described as %q %v, want %q %v", field.FullName(), s.Type, s.Enum, jsonTypes[field.Kind()], values)
	}
}
