#!/usr/bin/env bash
# Build a release's wheels and chart into dist/. The chart names the images below IMAGES, such as images.example.com/team.
# Usage: deploy/release.sh TAG IMAGES. It needs pip and Helm.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
tag=${1:?name the version tag, such as v1.2.3}
images=${2:?name the registry and path of the images}
out=${DIST:-dist}

version=$(sed -n 's/^__version__ = "\(.*\)"$/\1/p' oah/__init__.py)
if [ "$tag" != "v$version" ]; then
  echo "the tag $tag does not match the version $version in oah/__init__.py" >&2
  exit 1
fi

chart=$(mktemp -d)
trap 'rm -rf "$chart"' EXIT
cp -r deploy/helm/oah/. "$chart"
sed -i -e "s|^  repository: oah\$|  repository: $images/oah|" \
  -e "s|^  image: {} #.*|  image: {repository: $images/oah-agents} # overrides parts of \`image\`|" "$chart/values.yaml"
helm package "$chart" --destination "$out"
"${PYTHON:-python3}" -m pip wheel --quiet --no-deps --wheel-dir "$out" . ./deploy/client
