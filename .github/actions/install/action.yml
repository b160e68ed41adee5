name: install
description: Runs .ci/install, and caches the tools that it downloads. Needs root on Debian.
runs:
  using: composite
  steps:
    # The checkout belongs to the runner's user, and the scripts read its history as root.
    - shell: bash
      run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
    - uses: mamba-org/setup-micromamba@v2
    - uses: actions/cache@v4
      with:
        path: .tools
        key: tools-${{ runner.arch }}-${{ hashFiles('.ci/install', 'tests/clients/requirements.txt', 'tests/clients/package-lock.json') }}
    - uses: actions/cache@v4
      with:
        path: /usr/local/cargo/registry/cache
        key: crates-${{ hashFiles('Cargo.lock') }}
        restore-keys: crates-
    - shell: bash
      run: .ci/install
