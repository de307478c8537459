# The files become artifacts of the run. Nothing is published.
name: Release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read

jobs:
  packages:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    container:
      # Zig links the binary against an older C library than this one, and deploy/release checks that.
      image: rust:1.100-bookworm
      options: --privileged
    env: { BUILDAH_ISOLATION: chroot, STORAGE_DRIVER: vfs }
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - run: git config --global --add safe.directory "$PWD"
      - run: ci/install buildah ca-certificates dpkg-dev python3 python3-venv
      - run: deploy/release
      - uses: actions/upload-artifact@v4
        with:
          name: ottla-${{ runner.arch }}
          path: target/packages
          if-no-files-found: error
