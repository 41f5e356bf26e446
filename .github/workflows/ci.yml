name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests install their servers by Debian package name, as root. Some create
    # namespaces and mounts, which needs a privileged container. Their temporary files,
    # which include programs, go to /dev/shm.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init --tmpfs /dev/shm:exec,size=8g
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # make compat builds earlier releases
          persist-credentials: false
      - uses: ./.github/actions/prepare
        with:
          save-cache: ${{ github.ref == 'refs/heads/main' }}
      - run: .ci/run
