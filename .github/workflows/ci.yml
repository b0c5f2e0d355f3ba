name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      # The tests install their servers and their browser from Debian's packages.
      image: rust:1.95-bookworm
      # Tests wait for killed servers to disappear, so something must reap them. Chromium needs shared memory.
      options: --init --shm-size 1g
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Let git read a checkout that the runner's user owns
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Add the components that the image lacks
        run: rustup component add rustfmt clippy
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/holdfast
            /usr/local/cargo/registry
          key: rust-1.95-${{ hashFiles('Cargo.lock', 'scripts/services.d/*') }}
          restore-keys: rust-1.95-
      - run: .ci/run
