name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    container:
      # The oldest Rust that Cargo.toml allows. The tests make namespaces and loop devices.
      image: rust:1.95-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
        # The tests of the upgrade build the last release from the history.
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: actions/setup-go@v6
        with: { go-version: stable, cache: false }
      - uses: actions/setup-node@v5
        with: { node-version: 22 }
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/run
        env:
          # The rotating part tests a crate that has changed since this commit.
          CI_BASE: ${{ github.event.pull_request.base.sha || github.event.before }}
      # The run adds its findings to this file. Commit the new lines.
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: findings-${{ runner.arch }}
          path: sim/findings.txt
      - run: ci/deny advisories
