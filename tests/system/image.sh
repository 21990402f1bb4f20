#!/usr/bin/env bash
# Build both targets of the Dockerfile, and complete runs in each with `image_check.sh`, without a network.
#
# Without Docker, this needs root on Debian. It then uses buildah, with local substitutes for the two base images.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
python=${1:-.venv/bin/python}

check=$(cat tests/system/image_check.sh)
# As in the manifests, a worker of the agents image starts as root and runs its agents as another user.
declare -A options=([base]="--user 10001" [agents]="--user 0 --env OAH_WORKER__AGENT_UID=10002 --env OAH_WORKER__AGENT_GID=10002")
port=$("$python" -c 'from oah.cli.supervisor.stack import free_port; print(free_port())')

if command -v docker >/dev/null && docker info >/dev/null 2>&1; then
  for target in base agents; do
    docker build --file deploy/docker/Dockerfile --target "$target" --tag "oah-test-$target" .
    read -ra arguments <<<"${options[$target]}"
    docker run --rm --network none "${arguments[@]}" "oah-test-$target" bash -c "$check" check "$port" "$target"
  done
  exit
fi

if ! command -v buildah >/dev/null || ! command -v debootstrap >/dev/null; then
  apt-get -qq update
  apt-get -qq install --yes --no-install-recommends buildah debootstrap iproute2
fi
work=$(mktemp --directory)
chmod 755 "$work"
trap 'rm -rf --one-file-system "$work"' EXIT
export BUILDAH_ISOLATION=chroot
storage=(--root "$work/storage" --runroot "$work/run" --storage-driver vfs)
buildah() { command buildah "${storage[@]}" "$@"; }
with_only_loopback() { unshare --net bash -c 'ip link set lo up && exec "$@"' bash "$@"; }

source tests/system/base_images.sh

for target in base agents; do
  buildah build --pull=never --network host --build-arg NODE_VERSION=local \
    --file deploy/docker/Dockerfile --target "$target" --tag "oah-test-$target" .
  read -ra arguments <<<"${options[$target]}"
  container=$(buildah from --pull=never "oah-test-$target")
  with_only_loopback buildah "${storage[@]}" run --network host "${arguments[@]}" "$container" -- \
    tini -s -- bash -c "$check" check "$port" "$target"
done
