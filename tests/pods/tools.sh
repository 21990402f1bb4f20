#!/usr/bin/env bash
# Unpack the node's programs into the directory LAB. This installs nothing on the host. Usage: tools.sh LAB
set -euo pipefail
lab=$1

if [ ! -e "$lab/debs.done" ]; then
  mkdir -p "$lab/debs" "$lab/root"
  cd "$lab/debs"
  apt-get -qq download runc containerd containernetworking-plugins buildah debootstrap libsubid4 libgpgme11 libdevmapper1.02.1
  for package in *.deb; do
    dpkg --extract "$package" "$lab/root"
  done
  touch "$lab/debs.done"
fi
if [ ! -e "$lab/k8s/bin/kubelet" ]; then
  micromamba create --quiet --yes --prefix "$lab/k8s" --override-channels --channel conda-forge \
    kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 kubernetes-helm etcd
fi
