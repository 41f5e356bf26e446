name: Prepare
description: Installs what .ci/run and .ci/nightly need in the golang image, and restores their caches.

inputs:
  save-cache:
    description: Whether to save the caches after the job. They take gigabytes, so only the gate on main does.
    default: "false"

runs:
  using: composite
  steps:
    - name: Trust the checkout, which belongs to the runner's user
      shell: bash
      run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
    - uses: actions/setup-node@v4
      with:
        node-version: 20
    - name: Install archivers, and an npm that installs a repository's subdirectory
      shell: bash
      run: |
        apt-get -qq update
        apt-get -qq install -y bzip2 zstd
        npm install --global npm@11
    - name: Install micromamba, for MySQL, the Kubernetes API server and the Python tools
      uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - name: Name the caches, which are renewed each week and when a dependency changes
      id: cache
      shell: bash
      env:
        DEPENDENCIES: ${{ hashFiles('**/go.sum', 'clients/typescript/package-lock.json', 'tests/servers/conda.txt', 'scripts/*.sh') }}
      run: |
        prefix=tests-$(go env GOVERSION)-
        printf '%s\n' "prefix=$prefix" "key=$prefix$(date +%G-%V)-$DEPENDENCIES" \
          'paths<<END' "$HOME/.cache" "$HOME/.npm" "$(go env GOMODCACHE)" END >>"$GITHUB_OUTPUT"
    - if: inputs.save-cache == 'true'
      uses: actions/cache@v4
      with:
        path: ${{ steps.cache.outputs.paths }}
        key: ${{ steps.cache.outputs.key }} # no older entry is restored, or the cache would only grow
    - if: inputs.save-cache != 'true'
      uses: actions/cache/restore@v4
      with:
        path: ${{ steps.cache.outputs.paths }}
        key: ${{ steps.cache.outputs.key }}
        restore-keys: ${{ steps.cache.outputs.prefix }}
