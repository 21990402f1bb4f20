# shellcheck shell=bash disable=SC2154
# Build substitutes for the Dockerfile's two base images, without a registry. Build on them with NODE_VERSION=local.
#
# Source this file in the repository's root, after defining $work and the function `buildah`.

import_base() {
  local container
  container=$(buildah from scratch)
  buildah add --quiet "$container" "$1" /
  buildah config --env PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/opt/python/bin --env LANG=C.UTF-8 \
    --env PIP_CERT=/etc/host-ca.crt --env NODE_EXTRA_CA_CERTS=/etc/host-ca.crt "$container"
  buildah commit --quiet --rm "$container" "$2"
}

# Build the Python image that a Dockerfile names. Debian has only one version of Python, so it comes from conda-forge.
import_python_base() {
  local image version root=$work/python
  image=$(grep -om1 'python:[0-9.]*-slim' "$1")
  version=${image//[^0-9.]/}
  ! buildah inspect "$image" >/dev/null 2>&1 || return 0
  rm -rf --one-file-system "$root"
  debootstrap --variant=minbase --include=ca-certificates bookworm "$root" >/dev/null
  rm "$root"/var/cache/apt/archives/*.deb
  echo force-unsafe-io >"$root/etc/dpkg/dpkg.cfg.d/no-sync"
  cp "${SSL_CERT_FILE:-/etc/ssl/certs/ca-certificates.crt}" "$root/etc/host-ca.crt"
  micromamba create -qy --always-copy -p "$root/opt/python" --relocate-prefix /opt/python --override-channels -c conda-forge \
    "python=$version" pip >/dev/null
  ln -s /opt/python/bin/{python,python3,pip} "$root/usr/local/bin/"
  import_base "$root" "$image"
}

import_node_base() {
  local node root=$work/node/usr/local
  ! buildah inspect node:local-slim >/dev/null 2>&1 || return 0
  node=$(node -p 'path.resolve(process.execPath, "../..")')
  rm -rf --one-file-system "$work/node"
  mkdir -p "$root"/{bin,include,lib/node_modules}
  cp --no-dereference "$node"/bin/{node,npm,npx} "$root/bin/"
  cp -r "$node/include/node" "$root/include/"
  cp -r "$node/lib/node_modules/npm" "$root/lib/node_modules/"
  import_base "$work/node" node:local-slim
}

import_python_base deploy/docker/Dockerfile
import_node_base
