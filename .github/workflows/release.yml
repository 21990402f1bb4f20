name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: write
  packages: write

jobs:
  publish:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    env:
      # The host of this repository's own container registry. Set it once, as a repository variable.
      REGISTRY: ${{ vars.REGISTRY }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: azure/setup-helm@v4
      - name: Name the images
        run: echo "IMAGES=${REGISTRY:?set the repository variable REGISTRY}/${GITHUB_REPOSITORY,,}" >> "$GITHUB_ENV"
      - name: Build the wheel and the chart
        run: deploy/release.sh "$GITHUB_REF_NAME" "$IMAGES"
      - name: Build the images
        run: |
          label=org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY
          docker build -f deploy/docker/Dockerfile --label "$label" -t "$IMAGES/oah:${GITHUB_REF_NAME#v}" .
          docker build -f deploy/docker/Dockerfile --label "$label" -t "$IMAGES/oah-agents:${GITHUB_REF_NAME#v}" --target agents .
      # The chart and the release come last, so that neither can name an image that is missing.
      - name: Publish
        run: |
          version=${GITHUB_REF_NAME#v}
          docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          helm registry login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          docker push "$IMAGES/oah:$version"
          docker push "$IMAGES/oah-agents:$version"
          helm push "dist/oah-$version.tgz" "oci://$IMAGES/charts"
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --notes "See CHANGELOG.md. The chart is oci://$IMAGES/charts/oah."
