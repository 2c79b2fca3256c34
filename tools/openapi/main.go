// Command openapi generates the OpenAPI 3.1 document that nodes serve. Its input is the API's
// protobuf descriptors. Existing generators describe protobuf messages, not their JSON encoding.
// They do not specify which fields are always present or can be null, and they do not distinguish
// requests from responses.
//
// Usage:
//
//	openapi DESCRIPTOR_SET OUTPUT
package main

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
)

// object is a JSON object of the document.
type object = map[string]any

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: openapi DESCRIPTOR_SET OUTPUT")
		os.Exit(2)
	}
	if err := run(os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintln(os.Stderr, "openapi:", err)
		os.Exit(1)
	}
}

func run(from, to string) error {
	methods, err := readMethods(from)
	if err != nil {
		return fmt.Errorf("%s: %w", from, err)
	}

	g := &generator{schemas: object{"ErrorResponse": errorSchema()}, inResponse: map[protoreflect.FullName]bool{}}
	for _, m := range methods {
		g.markResponse(m.Output())
	}

	paths := map[string]object{}
	for _, m := range methods {
		verb, template := httpRule(m)
		template = strings.ReplaceAll(template, "=**", "")
		path := pathQualifier.ReplaceAllString(template, "{")
		if paths[path] == nil {
			paths[path] = object{}
		}
		paths[path][verb] = g.operation(m, verb, template)
	}

	out, err := json.Marshal(object{
		"openapi": "3.1.0",
		"info": object{
			"title": "Stave", "version": "v1", "license": object{"name": "Apache-2.0", "identifier": "Apache-2.0"},
			"description": "The HTTP API of a Stave node. 64-bit integers are strings, as in the protobuf JSON mapping. " +
				"Every node serves every path. " +
				"Clients authenticate with a certificate or a token, unless the cluster runs without TLS.",
		},
		"servers":  []object{{"url": "/"}},
		"security": []object{{"token": []string{}}, {"certificate": []string{}}, {}},
		"paths":    paths,
		"components": object{"schemas": g.schemas, "securitySchemes": object{
			"token": object{"type": "http", "scheme": "bearer"}, "certificate": object{"type": "mutualTLS"},
		}},
	})
	if err != nil {
		return err
	}
	return os.WriteFile(to, append(out, '\n'), 0o644)
}

// readMethods returns the methods that have an HTTP mapping.
func readMethods(name string) (methods []protoreflect.MethodDescriptor, err error) {
	data, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}

	var set descriptorpb.FileDescriptorSet
	if err := proto.Unmarshal(data, &set); err != nil {
		return nil, err
	}

	files, err := protodesc.NewFiles(&set)
	if err != nil {
		return nil, err
	}

	for file := range files.RangeFiles {
		for _, service := range toSlice(file.Services()) {
			for _, m := range toSlice(service.Methods()) {
				if proto.HasExtension(m.Options(), annotations.E_Http) {
					methods = append(methods, m)
				}
			}
		}
	}
	return methods, nil
}

// descriptorList is what the list types of protoreflect have in common.
type descriptorList[T any] interface {
	Len() int
	Get(int) T
}

func toSlice[T any](list descriptorList[T]) []T {
	var out []T
	for i := range list.Len() {
		out = append(out, list.Get(i))
	}
	return out
}

// httpRule returns the lower-case HTTP method and the path template of m.
func httpRule(m protoreflect.MethodDescriptor) (verb, template string) {
	rule := proto.GetExtension(m.Options(), annotations.E_Http).(proto.Message).ProtoReflect()
	pattern := rule.WhichOneof(rule.Descriptor().Oneofs().ByName("pattern"))
	return string(pattern.Name()), rule.Get(pattern).String()
}

// comment returns the comment that precedes a declaration, as one line.
func comment(d protoreflect.Descriptor) string {
	return strings.Join(strings.Fields(d.ParentFile().SourceLocations().ByDescriptor(d).LeadingComments), " ")
}

// addDescription sets the description of o to the comment on d, if d has a comment. It returns o.
func addDescription(o object, d protoreflect.Descriptor) object {
	if text := comment(d); text != "" {
		o["description"] = text
	}
	return o
}

var (
	pathParameter = regexp.MustCompile(`\{([^}]+)\}`)
	// pathQualifier matches the qualifier of a dotted path parameter, up to the last dot. The
	// qualifier is removed, because many tools do not support dotted names.
	pathQualifier = regexp.MustCompile(`\{[^}]*\.`)
)

func (g *generator) operation(m protoreflect.MethodDescriptor, verb, template string) object {
	service := string(m.Parent().Name())
	summary, _, _ := strings.Cut(comment(m), ". ")
	op := addDescription(object{
		"operationId": service + "_" + string(m.Name()), "tags": []string{service},
		"summary": strings.TrimSuffix(summary, "."), "responses": g.responses(m),
	}, m)

	var inPath []string
	for _, match := range pathParameter.FindAllStringSubmatch(template, -1) {
		inPath = append(inPath, match[1])
	}

	hasBody := verb != "get" && verb != "delete"
	parameters := slices.DeleteFunc(g.parameters(m.Input(), "", inPath), func(p object) bool {
		return hasBody && p["in"] == "query"
	})
	if len(parameters) > 0 {
		op["parameters"] = parameters
	}
	if hasBody {
		name := string(m.Name()) + "Body"
		body := g.message(m.Input(), request, inPath)
		g.schemas[name] = body
		op["requestBody"] = object{
			"required": body["required"] != nil, "content": object{"application/json": object{"schema": ref(name)}},
		}
	}
	return op
}

// parameters returns the fields of m as path and query parameters. The fields of a nested message have dotted
// names, and a map is passed as NAME[KEY]=VALUE.
func (g *generator) parameters(m protoreflect.MessageDescriptor, prefix string, inPath []string) (out []object) {
	for _, f := range toSlice(m.Fields()) {
		name := prefix + string(f.Name())
		if f.Message() != nil && !f.IsMap() {
			if !f.IsList() {
				out = append(out, g.parameters(f.Message(), name+".", inPath)...)
			}
			continue
		}

		schema := g.field(f, request)
		delete(schema, "description")
		p := addDescription(object{"name": name, "in": "query", "schema": schema}, f)
		if slices.Contains(inPath, name) {
			p["name"] = string(f.Name())
			p["in"] = "path"
			p["required"] = true
			if example, ok := examples[name]; ok {
				p["example"] = example
			}
		} else if f.IsMap() {
			p["style"] = "deepObject"
			p["explode"] = true
		}
		out = append(out, p)
	}
	return out
}

// examples holds example values for path parameters. "stave dev --demo" creates the example table.
var examples = object{"table": "demo.orders", "key": "config", "counter": "orders", "server_id": 0}

// responses describes the responses of a method. A list method returns a single JSON document, or
// NDJSON if the client accepts it. All other streaming methods always return NDJSON.
func (g *generator) responses(m protoreflect.MethodDescriptor) object {
	const ndjson = "application/x-ndjson"
	message := g.messageRef(m.Output(), response)
	failure := ref("ErrorResponse")
	description := "Success."
	content := object{"application/json": object{"schema": message}}
	if m.IsStreamingServer() {
		description = "With " + ndjson + ", each line is one document. If the stream fails, the last line is an error."
		content[ndjson] = object{"schema": object{"anyOf": []object{message, failure}}}
		if m.Output().Fields().ByName("next") == nil {
			delete(content, "application/json")
		}
	}

	return object{
		"200": object{"description": description, "content": content},
		"default": object{
			"description": "The request was rejected or could not be served. See `error.code` for the reason.",
			"content":     object{"application/json": object{"schema": failure}},
		},
	}
}
