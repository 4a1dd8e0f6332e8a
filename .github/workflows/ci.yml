name: CI

on:
  push:
    # Other branches run as pull requests. A tag runs this workflow through release.yml.
    branches: [main]
  pull_request:
  workflow_call:

# A push cancels the run of the commit that it replaces. The workflow's name keeps a release apart from the runs of its branch.
concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests install Debian's packages, and some wait for orphaned processes to be reaped.
    container:
      image: rust:1.95-bookworm
      options: --init --shm-size 2g
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 20
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny
      # It installs the PostgreSQL that the tests of failover slots need.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup component add clippy rustfmt
      - id: dependencies
        run: echo "key=$(.ci/cache key)" >> "$GITHUB_OUTPUT"
      # Keeps the archive that .ci/cache saves. Pull requests can read the archive of main.
      - uses: actions/cache@v4
        with:
          path: ~/.cache/kvwatch-ci
          key: dependencies-${{ steps.dependencies.outputs.key }}
      - run: .ci/run

  # The jobs that `make platforms` runs under Wine and qemu, on the real systems.
  platforms:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, windows-2025, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    defaults:
      run:
        shell: bash
    env:
      CARGO_INCREMENTAL: 0
      CARGO_PROFILE_DEV_DEBUG: 0
    steps:
      # Some sources are symbolic links, and scripts need their line ends.
      - run: git config --global core.symlinks true && git config --global core.autocrlf false
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - name: Run the README's program
        run: |
          manifest=$(tests/platforms/readme-package target/readme-program)
          cargo run --manifest-path "$manifest" --target-dir target | grep 'key: "app/port"'
      - run: cargo build --locked -p kvwatch-cli
      - name: Run the command's jobs
        run: python tests/platforms/test_jobs.py
        env:
          KVWATCH: target/debug/kvwatch${{ runner.os == 'Windows' && '.exe' || '' }}
      - name: Run the tests that the README offers
        if: runner.os == 'macOS'
        run: cargo test && make test
