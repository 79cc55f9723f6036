name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  test-all:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    container: rust:1.95-bookworm
    strategy:
      fail-fast: false
      matrix:
        # Every server test on PostgreSQL 18 with assertions, and on Debian's 15.
        on_18: [1, 0]
    steps:
      - uses: actions/checkout@v4
        with:
          # The rolling upgrade test builds the previous release.
          fetch-depth: 0
      - uses: actions/cache/restore@v4
        with:
          path: |
            /usr/local/cargo/registry
            /var/cache/orochi
          key: ${{ runner.os }}-cargo-
      - name: All tests, with a new seed
        run: make test-all OROCHI_TEST_18=${{ matrix.on_18 }}
