# What takes too long for each commit: hours of new seeds, and the checks of a release.
name: Nightly
on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
permissions:
  contents: read

jobs:
  seeds:
    runs-on: ubuntu-24.04
    # The optimized build, four hours of seeds, and the runs that are under way then.
    timeout-minutes: 330
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - run: git config --global --add safe.directory "$PWD"
      - run: cargo soak night --hours 4 --jobs "$(nproc)"
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: sim-failures
          path: target/sim-failures

  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      # As in ci.yml.
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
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
      # `ci/check all`, with the settings for a fresh machine.
      - run: .ci/run all
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: sim-failures-of-all
          path: target/sim-failures
