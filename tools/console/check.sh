#!/usr/bin/env bash
# Runs ESLint and the type checker on the console's modules that have JSDoc types. It needs Node.js 26.
set -euo pipefail
cd "$(dirname "$0")/../.."

tools=bin/_console-tools # Go ignores this name, and one of the modules has a Go package
if ! cmp -s tools/console/package.json $tools/installed.json; then
	mkdir -p $tools
	cp tools/console/package.json $tools/
	npm install --silent --no-package-lock --no-audit --no-fund --prefix $tools
	cp tools/console/package.json $tools/installed.json
fi
cp tools/console/eslint.config.js $tools/

mapfile -t modules < <(grep -lE '@(param|returns|typedef) \{' internal/server/gateway/console/static/*.js)
$tools/node_modules/.bin/eslint --config $tools/eslint.config.js "${modules[@]}" tools/console/eslint.config.js
$tools/node_modules/.bin/tsc --allowJs --checkJs --strict --noEmit --target es2024 --module preserve "${modules[@]}"
