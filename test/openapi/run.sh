#!/usr/bin/env bash
# Checks a node's OpenAPI document with third-party tools. It compiles and runs a generated TypeScript client,
# and then lets Schemathesis send random requests. `make suite NAME=examples` builds the binary and runs this script.
set -euo pipefail
cd "$(dirname "$0")/../.."

tools=$PWD/bin/openapi
mkdir -p "$tools"
if [ ! -x "$tools/venv/bin/schemathesis" ]; then
	echo '{"type": "module"}' >"$tools/package.json"
	npm install --silent --prefix "$tools" typescript@5.9.3 openapi-typescript@7.13.0 openapi-fetch@0.15.0
	python3 -m venv "$tools/venv"
	"$tools/venv/bin/pip" install --quiet schemathesis==4.32.5
fi

rm -f "$tools/stave.log" # or the loop could read the address of an earlier run
bin/stave dev --demo --nodes 1 --base-port 0 >"$tools/stave.log" 2>&1 &
node=$!
trap 'kill $node; wait $node' EXIT
for _ in $(seq 600); do
	grep -qs '^ready: ' "$tools/stave.log" && break
	sleep 0.1
done
url=$(sed -n 's|^console: \(.*\)/$|\1|p' "$tools/stave.log")

cp test/openapi/{client.ts,schemathesis.toml} "$tools/"
cd "$tools"
npx openapi-typescript "$url/openapi.json" --output stave.d.ts
npx tsc --strict --target es2022 --module nodenext client.ts
node client.js "$url"

# Schemathesis would wait forever for a watch or a feed. It must not change the cluster's members or limits,
# enable access control, or remove the sample table.
venv/bin/schemathesis run "$url/openapi.json" --url "$url" --max-examples "${EXAMPLES:-100}" --request-timeout 30 \
	--checks not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance,unsupported_method \
	--exclude-operation-id-regex '^(Watch_.*|Placement_Feed|Cluster_(.*Member.*|SetLimits|TransferLeadership)|Access_Grant|Catalog_Drop(Table|Database))$'
