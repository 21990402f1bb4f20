#!/usr/bin/env bash
# Build the test images into LAB/images. Usage: unshare -mpf --mount-proc images.sh LAB PYTHON
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
lab=$1
python=$2
work=$lab/build
tools=$lab/root
export PATH=$tools/usr/bin:$tools/usr/sbin:$PATH
export BUILDAH_ISOLATION=chroot
export DEBOOTSTRAP_DIR=$tools/usr/share/debootstrap
mkdir -p "$work"/{tmp,lib,cache} "$lab/images"

# Keep buildah's caches off the host, and let it find its unpacked libraries.
mount --bind "$work/lib" /var/lib
mount --bind "$work/cache" /var/cache
ldconfig -X -C "$work/ld.so.cache" "$tools"/usr/lib/*-linux-gnu "$tools"/lib/*-linux-gnu
mount --bind "$work/ld.so.cache" /etc/ld.so.cache
echo '{"default": [{"type": "insecureAcceptAnything"}]}' >"$work/policy.json"

buildah() {
  local policy=()
  case $1 in from | commit | build | push) policy=(--signature-policy "$work/policy.json") ;; esac
  TMPDIR=$work/tmp command buildah --root "$work/storage" --runroot "$work/run" --storage-driver overlay "$1" "${policy[@]}" "${@:2}"
}

build() {
  buildah build --layers --pull=never --network host --build-arg NODE_VERSION=local --tag "$@"
  rm -f "$lab/images/$1.tar"
  buildah push --quiet "$1" "docker-archive:$lab/images/$1.tar:images.example.com/$1:test"
}

source tests/system/base_images.sh
build oah --file deploy/docker/Dockerfile --target base .
build oah-agents --file deploy/docker/Dockerfile --target agents .
for target in pause stores oah-java; do
  build "$target" --target "$target" tests/pods/images
done

previous=$("$python" -c 'from tests.compatibility.versions import *; print(COMMITS[PREVIOUS])')
mkdir -p "$work/$previous"
git archive "$previous" | tar --extract --directory "$work/$previous"
import_python_base "$work/$previous/deploy/docker/Dockerfile"
build oah-previous --file "$work/$previous/deploy/docker/Dockerfile" --target base "$work/$previous"
