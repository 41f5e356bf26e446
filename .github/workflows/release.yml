# The tag release-v0.2.0 on main publishes v0.2.0. The version's own tags cannot start a
# workflow: they name the commit of `make release`, which has no .github directory.
name: Release

on:
  push:
    tags: ["release-v*"]

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/ci.yml

  publish:
    needs: gate
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Read the version, and require a commit of main
        run: |
          git merge-base --is-ancestor HEAD origin/main
          echo "VERSION=${GITHUB_REF_NAME#release-}" >>"$GITHUB_ENV"
      - uses: actions/setup-go@v5
        with:
          go-version: "1.26"
          check-latest: true
          cache: false
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - name: Make the commit, the tags and the packages
        run: |
          git config --global user.name "$GITHUB_ACTOR"
          git config --global user.email "$GITHUB_ACTOR_ID+$GITHUB_ACTOR@users.noreply.github.com"
          make release VERSION="$VERSION"
          make dist VERSION="$VERSION"
      - name: Publish them
        env:
          # The release's commit removes the workflows, and the job's own token may not change them.
          GH_TOKEN: ${{ secrets.RELEASE_TOKEN }}
        run: |
          gh auth setup-git
          git push --atomic origin "refs/tags/$VERSION" "refs/tags/*/$VERSION:refs/tags/*/$VERSION"
          flags=(--verify-tag --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$VERSION/CHANGELOG.md).")
          [[ $VERSION != *-* ]] || flags+=(--prerelease)
          gh release create "$VERSION" "${flags[@]}" dist/*
