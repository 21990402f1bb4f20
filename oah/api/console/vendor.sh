#!/usr/bin/env bash
# Refresh static/vendor from npm. To upgrade a library, change its version below and run this script.
set -euo pipefail
target="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)/static/vendor"
staging="$(mktemp -d)"
trap 'rm -rf "$staging"' EXIT
cd "$staging"

# vendor DIRECTORY PACKAGE FILE...
vendor() {
  local directory="vendor/$1" package="$2"
  shift 2
  tar -xzf "$(npm pack --silent "$package")"
  mkdir -p "$directory"
  for file in LICENSE "$@"; do
    sed '/^\/\/# sourceMappingURL=/d' "package/$file" >"$directory/$(basename "$file")"
  done
  rm -r package
}

vendor asciinema-player asciinema-player@3.18.0 dist/bundle/asciinema-player.{min.js,css}
vendor diff diff@10.0.1 dist/diff.min.js
vendor highlight @highlightjs/cdn-assets@11.13.0 es/highlight.min.js
vendor htm htm@3.1.1 dist/htm.module.js
vendor marked marked@18.4.2 lib/marked.esm.js
vendor preact preact@10.29.8 dist/preact.module.js hooks/dist/hooks.module.js
vendor uplot uplot@1.6.32 dist/uPlot.{esm.js,min.css}
vendor xterm @xterm/xterm@6.0.0 lib/xterm.mjs css/xterm.css

# A bare import would need an inline import map, which the content security policy forbids.
sed -i 's|from"preact"|from"./preact.module.js"|' vendor/preact/hooks.module.js

rm -rf "$target"
mv vendor "$target"
