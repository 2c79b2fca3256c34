// Command openapi turns what protoc-gen-openapiv2 makes of the .proto files into the OpenAPI 3
// description that nodes serve, and validates it:
//
//	openapi stave.swagger.json openapi.json
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"

	"github.com/getkin/kin-openapi/openapi2"
	"github.com/getkin/kin-openapi/openapi2conv"
	"github.com/getkin/kin-openapi/openapi3"
)

func main() {
	if err := run(os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintln(os.Stderr, "openapi:", err)
		os.Exit(1)
	}
}

func run(from, to string) error {
	text, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	var old openapi2.T
	if err := json.Unmarshal(text, &old); err != nil {
		return fmt.Errorf("%s: %w", from, err)
	}
	doc, err := openapi2conv.ToV3(&old)
	if err != nil {
		return fmt.Errorf("%s: %w", from, err)
	}
	doc.OpenAPI = "3.1.0" // the first with mutualTLS
	doc.Info = &openapi3.Info{
		Title: "Stave", Version: "v1", License: &openapi3.License{Name: "Apache-2.0"},
		Description: "The HTTP API of a Stave node. 64-bit numbers are strings, as in protobuf's JSON. Every path is on every node. " +
			"A client shows a certificate or a token, unless the cluster runs without certificates.",
	}
	doc.Servers = openapi3.Servers{{URL: "/"}}
	doc.Components.SecuritySchemes = openapi3.SecuritySchemes{
		"token":       {Value: openapi3.NewSecurityScheme().WithType("http").WithScheme("bearer")},
		"certificate": {Value: openapi3.NewSecurityScheme().WithType("mutualTLS")},
	}
	doc.Security = openapi3.SecurityRequirements{{"token": {}}, {"certificate": {}}, {}}
	refusal := errorSchema()
	doc.Components.Schemas["Error"] = openapi3.NewSchemaRef("", refusal)
	// Over HTTP the rows are objects; their text is for gRPC.
	doc.Components.Schemas["RouteBody"].Value.Properties["rows"].Value.Items = openapi3.NewSchemaRef("", openapi3.NewObjectSchema())
	for _, item := range doc.Paths.Map() {
		for _, op := range item.Operations() {
			describe(op, refusal)
		}
	}
	if err := doc.Validate(context.Background()); err != nil {
		return fmt.Errorf("%s: %w", to, err)
	}
	out, err := json.Marshal(doc)
	if err != nil {
		return err
	}
	return os.WriteFile(to, append(out, '\n'), 0o644)
}

func errorSchema() *openapi3.Schema {
	body := openapi3.NewObjectSchema().
		WithProperty("code", openapi3.NewStringSchema()).WithProperty("message", openapi3.NewStringSchema()).
		WithProperty("reason", openapi3.NewStringSchema()).WithRequired([]string{"code", "message"})
	for name, what := range map[string]string{
		"current":         "The version or epoch found, with VERSION_CONFLICT.",
		"limit":           "What was allowed.",
		"size":            "What was asked for.",
		"row":             "The position, starting at 1, of the row that caused an import batch to be rejected.",
		"oldest_revision": "The first revision that a watch can start after, with COMPACTED.",
	} {
		number := openapi3.NewStringSchema().WithFormat("uint64")
		number.Description = what
		body.WithProperty(name, number)
	}
	return openapi3.NewObjectSchema().WithProperty("error", body).WithRequired([]string{"error"})
}

// describe gives an operation what the HTTP server makes of it: a stream is one JSON document if
// it is a list, else a document per line, and a refusal has a body of its own.
func describe(op *openapi3.Operation, refusal *openapi3.Schema) {
	for _, p := range op.Parameters {
		if name, isMap := strings.CutSuffix(p.Value.Name, "[string]"); isMap { // name[KEY]=VALUE
			p.Value.Name, p.Value.Style, p.Value.Explode = name, "deepObject", openapi3.Ptr(true)
			p.Value.Schema = openapi3.NewSchemaRef("", openapi3.NewObjectSchema().WithAdditionalProperties(openapi3.NewStringSchema()))
		}
	}
	text := strings.ReplaceAll(op.Summary, "\n", " ")
	op.Summary, op.Description, _ = strings.Cut(text, ". ")
	op.Summary = strings.TrimSuffix(op.Summary, ".")
	ok := op.Responses.Status(200).Value
	success := "Done."
	for _, media := range ok.Content {
		stream := media.Schema.Value
		if stream == nil || !strings.HasPrefix(stream.Title, "Stream result of ") {
			continue
		}
		media.Schema = stream.Properties["result"]
		if media.Schema.Value == nil || media.Schema.Value.Properties["next"] == nil {
			success = "One document per line. A stream that ends early ends with a line that is an Error."
			ok.Content = openapi3.Content{"application/x-ndjson": media}
		}
	}
	ok.Description = &success
	failure := "Refused, or not served: `error.code` says why."
	op.Responses.Set("default", &openapi3.ResponseRef{Value: &openapi3.Response{
		Description: &failure,
		Content:     openapi3.NewContentWithJSONSchemaRef(openapi3.NewSchemaRef("#/components/schemas/Error", refusal)),
	}})
}
