package gateway

import (
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// apiPath is a path template of the HTTP API, such as /v1/tables/{table}:route.
type apiPath struct {
	template string
	pattern  *regexp.Regexp
	// methods maps each HTTP method of the path to the RPC that serves it.
	methods map[string]protoreflect.MethodDescriptor
}

// apiPaths returns all path templates. Templates that end in a custom verb, such as ":route", come
// first. Otherwise, a template that ends in a parameter would match the verb as part of that
// parameter.
var apiPaths = sync.OnceValue(func() (paths []*apiPath) {
	segments := regexp.MustCompile(`\{[^}]*=\*\*\}`)
	segment := regexp.MustCompile(`\{[^}]*\}`)
	byTemplate := map[string]*apiPath{}
	for _, rpc := range listRPCs() {
		method, template := httpRule(rpc)
		if method == "" {
			continue
		}

		p := byTemplate[template]
		if p == nil {
			pattern := segments.ReplaceAllString(template, ".*")
			pattern = segment.ReplaceAllString(pattern, "[^/]+")
			p = &apiPath{
				template: template,
				pattern:  regexp.MustCompile("(?s)^" + pattern + "$"),
				methods:  map[string]protoreflect.MethodDescriptor{},
			}
			byTemplate[template] = p
			paths = append(paths, p)
		}
		p.methods[method] = rpc
	}

	slices.SortFunc(paths, func(a, b *apiPath) int {
		return strings.Count(b.template, ":") - strings.Count(a.template, ":")
	})
	return paths
})

// listRPCs returns the methods of all services of the API.
func listRPCs() (rpcs []protoreflect.MethodDescriptor) {
	protoregistry.GlobalFiles.RangeFilesByPackage("stave.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			methods := file.Services().Get(i).Methods()
			for j := range methods.Len() {
				rpcs = append(rpcs, methods.Get(j))
			}
		}
		return true
	})
	return rpcs
}

// httpRule returns the HTTP method and the path template of an RPC, or empty strings if it has none.
func httpRule(rpc protoreflect.MethodDescriptor) (method, template string) {
	rule, ok := proto.GetExtension(rpc.Options(), annotations.E_Http).(*annotations.HttpRule)
	if !ok || rule == nil {
		return "", ""
	}
	m := rule.ProtoReflect()
	pattern := m.WhichOneof(m.Descriptor().Oneofs().ByName("pattern"))
	return strings.ToUpper(string(pattern.Name())), m.Get(pattern).String()
}

// findPath returns the path of the API that matches a request's path, or nil.
func findPath(path string) *apiPath {
	for _, p := range apiPaths() {
		if p.pattern.MatchString(path) {
			return p
		}
	}
	return nil
}

// checkMethod responds with 405 and returns false if the request's HTTP method is not supported for
// its path. If the gateway handled this case, it would omit the Allow header, or treat a custom
// verb as part of a parameter.
func checkMethod(w http.ResponseWriter, r *http.Request) bool {
	p := findPath(r.URL.Path)
	if p == nil || p.methods[r.Method] != nil {
		return true
	}
	w.Header().Set("Allow", strings.Join(slices.Sorted(maps.Keys(p.methods)), ", "))
	writeError(w, http.StatusMethodNotAllowed, notServed(r, http.StatusMethodNotAllowed))
	return false
}
