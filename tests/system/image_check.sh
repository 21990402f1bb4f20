#!/usr/bin/env bash
# Complete runs inside a container image. `image.sh` passes this file to bash, with a port and the image's target.
set -euo pipefail
port=$1 target=$2
cd "$(mktemp --directory)"
chmod 755 .
trap 'kill $(jobs -p); wait' EXIT

wait_for() { timeout 300 sh -c "until grep -q '$1' $2; do sleep 1; done" || { cat "$2"; exit 1; }; }

oah up --workers 1 --no-gateway --port "$port" >up.log 2>&1 &
wait_for bus: up.log
test "$(oah exec --agent shell --no-cwd 'id -u')" = "${OAH_WORKER__AGENT_UID:-10001}"
test "$(oah exec --agent shell --no-cwd 'python -c "import oah.client; print(1)"')" = 1

if [ "$target" = agents ]; then
  python -u -c 'import signal
from oah.adapters.mock_model import MockModel
print(MockModel().url)
signal.pause()' >model.log &
  wait_for http model.log

  # The project's dependencies are inside it, so the setup needs no registry.
  mkdir -p project/left project/wheel/sample-1.dist-info
  (
    cd project
    echo '{"name": "left", "version": "1.0.0"}' >left/package.json
    echo 'module.exports = "from npm"' >left/index.js
    echo '{"name": "shop", "version": "1.0.0", "dependencies": {"left": "file:left"}}' >package.json
    npm install --package-lock-only --offline --no-audit --no-fund --silent
    echo 'TEXT = "from pip"' >wheel/sample.py
    printf 'Metadata-Version: 2.1\nName: sample\nVersion: 1\n' >wheel/sample-1.dist-info/METADATA
    printf 'Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n' >wheel/sample-1.dist-info/WHEEL
    touch wheel/sample-1.dist-info/RECORD
    (cd wheel && python -m zipfile --create ../sample-1-py3-none-any.whl ./*)
    rm -r wheel
    printf '%s\n' "node -p 'require(\"left\")'" "python -c 'import sample; print(sample.TEXT)'" >use.sh
    printf 'node_modules\nyarn.lock\n' >.gitignore
    git init --quiet . && git add --all && git -c user.name=test -c user.email=test@example.com commit --quiet -m Start
  )
  git clone --quiet --bare project served/team/shop.git
  git -C served/team/shop.git update-server-info
  python -u - served >git.log <<'PYTHON' &
import functools, http.server, sys
handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=sys.argv[1])
server = http.server.HTTPServer(("127.0.0.1", 0), handler)
print(f"http://127.0.0.1:{server.server_port}/team/shop.git")
server.serve_forever()
PYTHON
  wait_for http git.log

  echo 'dummy-key' | oah secret set ANTHROPIC_API_KEY
  oah exec --agent claude-code-direct --secret ANTHROPIC_API_KEY --env "ANTHROPIC_BASE_URL=$(cat model.log)" --permissions all \
    --repo "$(cat git.log)" \
    --setup 'pip install --no-index sample-1-py3-none-any.whl && yarn install --offline && npm ci --offline --no-audit' \
    '[[use:Bash {"command": "sh use.sh >out.txt"}]]' \
    </dev/null 2>&1 | tee run.log
  grep -q '+from npm' run.log
  grep -q '+from pip' run.log
  oah agent check claude-code-acp
  oah agent check codex-acp
fi
echo "the $target image completed its runs"
