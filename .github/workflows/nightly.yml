name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  test-all:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 360
    container: rust:1.100-bookworm
    strategy:
      fail-fast: false
      matrix:
        # Every server test on PostgreSQL 18 with assertions, and on Debian's 15.
        on_18: [1, 0]
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    steps:
      - uses: actions/checkout@v4
        with:
          # The rolling upgrade test builds the previous release.
          fetch-depth: 0
      # The container's user does not own the checkout.
      - name: Trust the checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Components
        run: rustup component add rustfmt clippy
      - uses: actions/cache/restore@v4
        with:
          path: |
            /usr/local/cargo/registry
            /var/cache/orochi
          key: ${{ runner.os }}-${{ runner.arch }}-cargo-
      - name: All tests with a new seed, and clippy for PostgreSQL 16 and 17
        env:
          OROCHI_SEED: ${{ github.run_number }}${{ matrix.on_18 }}
        run: make test-all OROCHI_TEST_18=${{ matrix.on_18 }}
