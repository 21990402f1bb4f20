#!/usr/bin/env bash
# Install the Debian packages that the system tests need. Each file in packages/ lists one package per line.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

if [ "$(id -u)" -ne 0 ]; then
  echo "The system tests install packages and switch users. Run them as root, for example in a container." >&2
  exit 1
fi

missing=()
for package in $(sed 's/#.*//' packages/*.txt | sort -u); do
  [ "$(dpkg-query -W -f '${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || missing+=("$package")
done
if [ "${#missing[@]}" -gt 0 ]; then
  echo "installing ${missing[*]}"
  apt-get -qq update
  # The tests start their own servers. RUNLEVEL=1 keeps the packaged services stopped.
  RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive \
    apt-get -qq -o DPkg::Lock::Timeout=300 install --yes --no-install-recommends "${missing[@]}" >/dev/null
fi
