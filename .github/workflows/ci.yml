name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests install their servers by Debian package name, as root. The chaos
    # tests create network namespaces, which needs a privileged container.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # make compat builds earlier releases
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - name: Install venv, for the Python tools, and an npm that installs a repository's subdirectory
        run: apt-get -qq update && apt-get -qq install -y python3-venv && npm install --global npm@11
      - name: Install micromamba, for MySQL and the Kubernetes API server
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run
