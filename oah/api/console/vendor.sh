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

vendor asciinema-player asciinema-player@3.19.0 dist/bundle/asciinema-player.{min.js,css}
vendor diff diff@10.0.1 dist/diff.min.js
vendor highlight @highlightjs/cdn-assets@11.13.1 es/highlight.min.js
vendor htm htm@3.1.1 dist/htm.module.js
vendor marked marked@18.4.6 lib/marked.esm.js
vendor preact preact@11.3.0 dist/preact.mjs hooks/dist/hooks.mjs
vendor uplot uplot@1.6.32 dist/uPlot.{esm.js,min.css}
vendor xterm @xterm/xterm@6.0.0 lib/xterm.mjs css/xterm.css

# A bare import would need an inline import map, which the content security policy forbids.
sed -i 's|from"preact"|from"./preact.mjs"|' vendor/preact/hooks.mjs

rm -rf "$target"
mv vendor "$target"
