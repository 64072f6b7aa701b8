name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Free disk space, because the tests need at least 14 GB
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install
      - name: Allow the user namespaces in which the full-disk tests mount a tmpfs
        run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cargo/registry
            ~/.cache/tidegate/target/debug
          key: cargo-${{ runner.arch }}-${{ hashFiles('rust-toolchain.toml', 'Cargo.toml', 'Cargo.lock') }}
      - run: .ci/run
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: test-logs
          path: ~/.cache/tidegate/target/test-logs
