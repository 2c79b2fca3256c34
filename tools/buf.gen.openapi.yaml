version: v2
inputs:
  - directory: .
    paths: [api/stave]
plugins:
  - local: [go, tool, -modfile=tools/go.mod, protoc-gen-openapiv2]
    out: .
    strategy: all
    opt:
      - allow_merge=true
      - merge_file_name=stave
      - json_names_for_fields=false
      - disable_default_errors=true
      - openapi_naming_strategy=simple
