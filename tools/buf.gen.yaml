version: v2
plugins:
  - local: [go, tool, -modfile=tools/go.mod, protoc-gen-go]
    out: .
    opt: [paths=source_relative]
  - local: [go, tool, -modfile=tools/go.mod, protoc-gen-go-grpc]
    out: .
    opt: [paths=source_relative]
  - local: [go, tool, -modfile=tools/go.mod, protoc-gen-grpc-gateway]
    out: .
    # The HTTP mappings are in a separate file, so that the .proto files import only Google's
    # well-known types.
    opt: [paths=source_relative, grpc_api_configuration=api/stave/v1/http.yaml]
