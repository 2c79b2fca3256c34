package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/stavedb/stave/internal/testing/testkit"
)

const protoFile = "protobuf.txt"

// The protobuf API can only grow. Names count as well as numbers, because JSON and generated code use them.
func TestProtobuf_NoBreakingChanges(t *testing.T) {
	now := protoFacts()
	for _, release := range testkit.Must(os.ReadDir(releases))(t) {
		for fact := range strings.Lines(string(testkit.Must(os.ReadFile(filepath.Join(releases, release.Name(), protoFile)))(t))) {
			if !now[fact] {
				t.Errorf("changed or removed since %s: %s", release.Name(), strings.TrimSpace(fact))
			}
		}
	}
}

// facts is a set of lines, each of which describes something that a client can depend on.
type facts map[string]bool

func (f facts) add(words ...any) {
	f[strings.Join(strings.Fields(fmt.Sprintln(words...)), " ")+"\n"] = true
}

func (f facts) String() string { return strings.Join(slices.Sorted(maps.Keys(f)), "") }

func protoFacts() facts {
	f := facts{}
	protoregistry.GlobalFiles.RangeFilesByPackage("stave.v1", func(d protoreflect.FileDescriptor) bool {
		file := protodesc.ToFileDescriptorProto(d)
		f.addTypes("", file.GetMessageType(), file.GetEnumType())
		for _, s := range file.GetService() {
			for _, m := range s.GetMethod() {
				f.addMethod(s.GetName()+"."+m.GetName(), m)
			}
		}
		return true
	})
	return f
}

func (f facts) addTypes(
	scope string,
	messages []*descriptorpb.DescriptorProto,
	enums []*descriptorpb.EnumDescriptorProto,
) {
	for _, e := range enums {
		for _, v := range e.GetValue() {
			f.add("enum", scope+e.GetName(), v.GetName(), v.GetNumber())
		}
	}

	for _, m := range messages {
		scope := scope + m.GetName() + "."
		f.addTypes(scope, m.GetNestedType(), m.GetEnumType())
		for _, v := range m.GetField() {
			oneof := ""
			if v.OneofIndex != nil {
				oneof = "in " + m.GetOneofDecl()[v.GetOneofIndex()].GetName()
			}
			f.add("field", scope+v.GetName(), v.GetNumber(), v.GetJsonName(), v.GetLabel(), v.GetType(), v.GetTypeName(), oneof)
		}
	}
}

func (f facts) addMethod(name string, m *descriptorpb.MethodDescriptorProto) {
	stream := map[bool]string{true: "stream"}
	f.add("rpc", name, stream[m.GetClientStreaming()], m.GetInputType(), stream[m.GetServerStreaming()], m.GetOutputType())
	first := proto.GetExtension(m.GetOptions(), annotations.E_Http).(*annotations.HttpRule)
	for _, r := range append([]*annotations.HttpRule{first}, first.GetAdditionalBindings()...) {
		for verb, path := range map[string]string{
			"GET": r.GetGet(), "PUT": r.GetPut(), "POST": r.GetPost(), "PATCH": r.GetPatch(), "DELETE": r.GetDelete(),
		} {
			if path != "" {
				f.add("http", name, verb, path, r.GetBody(), r.GetResponseBody())
			}
		}
	}
}
