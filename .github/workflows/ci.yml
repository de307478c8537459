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
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
        # The tests of the upgrade build the last release from the history.
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: actions/setup-go@v6
        with: { go-version: stable, cache: false }
      - uses: actions/setup-node@v5
        with: { node-version: 26 }
      - uses: actions/setup-java@v5
        with: { distribution: temurin, java-version: 25 }
      - uses: mamba-org/setup-micromamba@v2
      # The builds of setup-python need a newer C library than this image has.
      - run: micromamba create -qy -p /opt/python -c conda-forge "python=$(cat .python-version)" && ln -s /opt/python/bin/python3 /usr/local/bin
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
          path: sim/data/findings.txt
      - run: ci/scripts/deny advisories
