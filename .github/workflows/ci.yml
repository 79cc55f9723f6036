name: ci
on:
  push:
  pull_request:
permissions:
  contents: read
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true
jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
      - name: Components
        run: rustup component add rustfmt clippy
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            /var/cache/orochi
          # The commit is in the key, because a cache is never updated, and incremental state ages.
          key: ${{ runner.os }}-${{ runner.arch }}-cargo-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'scripts/common.sh', 'scripts/setup') }}-${{ github.sha }}
          restore-keys: ${{ runner.os }}-${{ runner.arch }}-cargo-
      # Formatting, clippy, `cargo pgrx test` and the server tests, on PostgreSQL 15 and 18.
      - name: Lint and test
        run: .ci/run
  other-majors:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
      - name: Components
        run: rustup component add rustfmt clippy
      - name: Compile for PostgreSQL 16 and 17
        run: scripts/check-majors
  demo:
    strategy:
      fail-fast: false
      matrix:
        # Each with its own PostgreSQL: 15, 17, 17 and 16.
        include:
          - {runner: ubuntu-24.04, container: "rust:1.100-bookworm"}
          - {runner: ubuntu-24.04, container: "rust:1.100-trixie"}
          - {runner: ubuntu-24.04-arm, container: "rust:1.100-trixie"}
          - {runner: ubuntu-24.04, container: ""}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    container: ${{ matrix.container }}
    steps:
      - uses: actions/checkout@v4
      - name: Rust
        run: rustup toolchain install 1.100 --profile minimal --component rustfmt --no-self-update && rustup default 1.100
      - name: Demo
        run: make demo && make demo && make stop
