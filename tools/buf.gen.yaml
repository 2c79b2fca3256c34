version: v2
inputs:
  - directory: .
    paths: [api/stave]
plugins:
  - local: [go, tool, -modfile=tools/go.mod, protoc-gen-go]
    out: api
    opt: [paths=source_relative]
  - local: [go, tool, -modfile=tools/go.mod, protoc-gen-go-grpc]
    out: api
    opt: [paths=source_relative]
  - local: [go, tool, -modfile=tools/go.mod, protoc-gen-grpc-gateway]
    out: gateway
    opt: [paths=source_relative, omit_package_doc=true, standalone=true]
