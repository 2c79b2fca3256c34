#!/usr/bin/env bash
# Builds the documentation site into bin/site/html, and fails if a link or an anchor is broken. It needs Python 3.11 or
# later with venv.
set -euo pipefail
cd "$(dirname "$0")/../.."

site=bin/site
python3 -m venv "$site/venv"
"$site/venv/bin/pip" install --quiet --disable-pip-version-check -r tools/site/requirements.txt

"$site/venv/bin/python" tools/site/stage.py "$site"
"$site/venv/bin/zensical" build --strict --clean --config-file "$site/mkdocs.yml"
echo "To read the site, run: python3 -m http.server --bind 127.0.0.1 --directory $site/html"
