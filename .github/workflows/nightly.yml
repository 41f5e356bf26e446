name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          parts=$(.ci/nightly --list | jq --raw-input --null-input --compact-output '[inputs]')
          echo "parts=$parts" >>"$GITHUB_OUTPUT"

  part:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    name: ${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container: # as in ci.yml
      image: golang:1.26-bookworm
      options: --privileged --init --tmpfs /dev/shm:exec,size=8g
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: .ci/nightly "$PART"
        env:
          PART: ${{ matrix.part }}
      - name: Keep the histories and the fuzzer's inputs
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.part }}
          path: |
            .cache/chaos
            **/testdata/fuzz
          include-hidden-files: true
          if-no-files-found: ignore

  # This is no part of .ci/nightly, because it needs the online vulnerability database.
  govulncheck:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: "1.26"
          check-latest: true
      - run: go run golang.org/x/vuln/cmd/govulncheck@v1.10.0 ./...
        env:
          GOWORK: "off"
