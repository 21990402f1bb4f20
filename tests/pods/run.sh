#!/usr/bin/env bash
# Run the tests of this directory in real pods; see README.md. Usage: run.sh PYTHON [PYTEST_ARGUMENT...]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
python=$1
shift
tests=("$python" -m pytest tests/pods "$@")

if [ -n "${OAH_TEST_KUBECONFIG:-}" ]; then
  : "${OAH_TEST_REGISTRY:?name the registry that has the test images}"
  : "${OAH_TEST_ADDRESS:?name the address at which pods reach this machine}"
  exec "${tests[@]}"
fi

lab=${OAH_TEST_LAB:-/var/tmp/oah-test-pods}
install --directory --mode 755 "$lab"
tests/pods/tools.sh "$lab"
"$python" -c 'from tests.support.servers.conda import conda_bin; conda_bin("gitea")' # The node cannot download it.
unshare --mount --pid --fork --mount-proc tests/pods/images.sh "$lab" "$python"
tests/pods/confine.sh tests/pods/node.sh "$lab" "${tests[@]}"
