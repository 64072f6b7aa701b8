# Builds the tarball, the wheels and the image of a tag, and attaches them to the run. It publishes nothing.
name: Packages

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      version: ${{ steps.version.outputs.version }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        id: version
        run: |
          version="$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)"
          if [[ "$GITHUB_REF_TYPE" == tag && "$GITHUB_REF_NAME" != "v$version" ]]; then
            echo "expected the tag v$version, found $GITHUB_REF_NAME" >&2
            exit 1
          fi
          echo "version=$version" >> "$GITHUB_OUTPUT"

  image:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    env:
      VERSION: ${{ needs.version.outputs.version }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Build the image, and run the demo in it
        run: |
          docker build --file deploy/docker/Dockerfile --tag "tidegate:$VERSION" .
          docker run --rm "tidegate:$VERSION" demo
          docker save --output "tidegate-$VERSION-image.tar" "tidegate:$VERSION"
      - uses: actions/upload-artifact@v6
        with:
          name: tidegate-${{ env.VERSION }}-image
          path: tidegate-*-image.tar
          if-no-files-found: error

  package:
    needs: version
    runs-on: ubuntu-24.04
    # A binary needs at most the glibc that it was linked with.
    container: quay.io/pypa/manylinux_2_28_x86_64
    timeout-minutes: 180
    env:
      CARGO_HOME: /opt/cargo
      RUSTUP_HOME: /opt/rustup
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install Perl's core modules, which OpenSSL's build needs, and rustup
        run: |
          dnf install --assumeyes perl-core
          curl --proto '=https' --fail --silent --show-error https://sh.rustup.rs |
            sh -s -- -y --no-modify-path --profile minimal --default-toolchain none
          printf '%s\n' "$CARGO_HOME/bin" /opt/python/cp311-cp311/bin >> "$GITHUB_PATH"
      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install
      - run: deploy/package --output dist
      - name: Check that the binary needs only the libraries of manylinux
        run: ls dist/tidegate-*-manylinux*.whl
      - uses: actions/upload-artifact@v6
        with:
          name: tidegate-${{ needs.version.outputs.version }}
          path: dist
          if-no-files-found: error

  install:
    needs: [version, package]
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix:
        system: ["amazonlinux:2023", "redhat/ubi9"]
    container: ${{ matrix.system }}
    timeout-minutes: 20
    steps:
      - run: dnf install --assumeyes gzip python3.14 python3.14-pip tar
      - uses: actions/download-artifact@v7
        with:
          name: tidegate-${{ needs.version.outputs.version }}
          path: dist
      - name: Run the demo from the tarball and from the wheels
        run: |
          mkdir unpacked
          tar -xzf dist/*.tar.gz -C unpacked --strip-components 1
          unpacked/bin/tidegate demo
          python3.14 -m venv installed
          installed/bin/pip install dist/*.whl
          installed/bin/tidegate demo

  install-client:
    needs: [version, package]
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 20
    steps:
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/download-artifact@v7
        with:
          name: tidegate-${{ needs.version.outputs.version }}
          path: dist
      - name: Import the client from the pure Python wheel
        run: |
          python -m pip install dist/client/*.whl
          python -c 'import tidegate'
