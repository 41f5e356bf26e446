package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"

	"github.com/bufbuild/protocompile"
	"github.com/bufbuild/protocompile/walk"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
)

// protoAPI maps the name of each element to the properties that clients depend on:
// on the wire, in JSON and in generated code. Elements may be added, but not changed.
type protoAPI map[string]string

// loadProto compiles the files under api. A tree without that directory has no protocol.
func loadProto(tree fs.FS) (protoAPI, error) {
	root, err := fs.Sub(tree, "api")
	if err != nil {
		return nil, err
	}
	var names []string
	err = fs.WalkDir(root, ".", func(name string, _ fs.DirEntry, err error) error {
		if path.Ext(name) == ".proto" {
			names = append(names, name)
		}
		return err
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	sources := &protocompile.SourceResolver{Accessor: func(name string) (io.ReadCloser, error) { return root.Open(name) }}
	compiler := protocompile.Compiler{Resolver: protocompile.WithStandardImports(sources)}
	files, err := compiler.Compile(context.Background(), names...)
	api := protoAPI{}
	for _, file := range files {
		if err == nil {
			err = api.add(file)
		}
	}
	return api, err
}

func (api protoAPI) add(file protoreflect.FileDescriptor) error {
	options, _ := file.Options().(*descriptorpb.FileOptions)
	api[file.Path()] = fmt.Sprintf("file in %v, go_package %s", file.Syntax(), options.GetGoPackage())
	return walk.Descriptors(file, func(d protoreflect.Descriptor) error {
		api[string(d.FullName())] = describe(d)
		return nil
	})
}

func describe(d protoreflect.Descriptor) string {
	switch d := d.(type) {
	case protoreflect.FieldDescriptor:
		return describeField(d)
	case protoreflect.EnumValueDescriptor:
		return fmt.Sprintf("value %d of %s", d.Number(), d.Parent().FullName())
	case protoreflect.MethodDescriptor:
		return fmt.Sprintf("rpc (%s) returns (%s)", payload(d.Input(), d.IsStreamingClient()), payload(d.Output(), d.IsStreamingServer()))
	case protoreflect.MessageDescriptor:
		return "message in " + d.ParentFile().Path()
	case protoreflect.EnumDescriptor:
		return "enum in " + d.ParentFile().Path()
	case protoreflect.ServiceDescriptor:
		return "service in " + d.ParentFile().Path()
	}
	return "oneof"
}

func describeField(f protoreflect.FieldDescriptor) string {
	kind := f.Kind().String()
	if f.Message() != nil {
		kind = string(f.Message().FullName())
	} else if f.Enum() != nil {
		kind = string(f.Enum().FullName())
	}
	switch oneof := f.ContainingOneof(); {
	case f.IsMap():
		kind = "map of " + kind
	case f.IsList():
		kind = "repeated " + kind
	case f.HasOptionalKeyword():
		kind = "optional " + kind
	case oneof != nil:
		kind += " in oneof " + string(oneof.Name())
	}
	return fmt.Sprintf("field %d, %s, JSON name %s", f.Number(), kind, f.JSONName())
}

func payload(m protoreflect.MessageDescriptor, streaming bool) string {
	if streaming {
		return "stream " + string(m.FullName())
	}
	return string(m.FullName())
}

func (api protoAPI) brokenBy(current protoAPI) (changes []string) {
	for _, name := range slices.Sorted(maps.Keys(api)) {
		if now, exists := current[name]; !exists {
			changes = append(changes, name+": removed")
		} else if now != api[name] {
			changes = append(changes, fmt.Sprintf("%s: changed from %q to %q", name, api[name], now))
		}
	}
	return changes
}
