# Builds the tarball, the wheels and the image of a tag, and attaches them to the run. It publishes nothing.
name: Packages

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - name: Compare the tag with the version
        run: |
          version="$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)"
          if [[ "$GITHUB_REF_TYPE" == tag && "$GITHUB_REF_NAME" != "v$version" ]]; then
            echo "expected the tag v$version, found $GITHUB_REF_NAME" >&2
            exit 1
          fi
          echo "VERSION=$version" >> "$GITHUB_ENV"
      - name: Build the image
        run: |
          docker build --file deploy/docker/Dockerfile --tag "tidegate:$VERSION" .
          mkdir dist
          docker save --output "dist/tidegate-$VERSION-image.tar" "tidegate:$VERSION"
      # The image has an older glibc than the runner, so its binary works on more systems.
      - name: Build the tarball and the wheels from the image's binary
        run: |
          container="$(docker create "tidegate:$VERSION")"
          docker cp "$container:/usr/local/bin/tidegate" "$RUNNER_TEMP/tidegate"
          deploy/package --binary "$RUNNER_TEMP/tidegate" --output dist
      - name: Run the demo from the wheels
        working-directory: ${{ runner.temp }}
        run: |
          python3 -m venv installed
          installed/bin/pip install "$GITHUB_WORKSPACE"/dist/*.whl
          installed/bin/tidegate demo
      - uses: actions/upload-artifact@v6
        with:
          name: tidegate-${{ env.VERSION }}
          path: dist
          if-no-files-found: error
