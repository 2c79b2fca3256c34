package gateway

import (
	"net/http"

	"google.golang.org/protobuf/reflect/protoreflect"
)

const (
	BodyBytes     = bodyBytes
	BodyTimeout   = bodyTimeout
	HeaderTimeout = headerTimeout
	NDJSONType    = ndjsonType
)

var (
	APIPaths  = apiPaths
	FindPath  = findPath
	HTTPError = httpError
	HTTPRule  = httpRule
	OpenAPI   = openAPI
)

type APIPath = apiPath

func (p *apiPath) Template() string { return p.template }

func (p *apiPath) Methods() map[string]protoreflect.MethodDescriptor { return p.methods }

func (f *Front) Handler() http.Handler { return f.http.Handler }
