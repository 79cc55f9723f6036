# Builds and tries the Debian packages, the images and the manual, and attaches them to the run. Publishing is a manual step.
name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
defaults:
  run:
    shell: bash
jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        major: [15, 16, 17, 18]
        arch: [amd64, arm64]
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 120
    env:
      MAJOR: ${{ matrix.major }}
      OROCHI_IMAGE: orochi:${{ matrix.major }}
      COMPOSE_FILE: packaging/compose.yaml
      # The packages' maintainer.
      DEBFULLNAME: ${{ vars.DEBFULLNAME || github.actor }}
      DEBEMAIL: ${{ vars.DEBEMAIL || format('{0}@users.noreply.github.com', github.actor) }}
      POSTGRES_PASSWORD: only-for-this-job
    steps:
      - uses: actions/checkout@v4
      - name: The tag matches the version
        if: github.ref_type == 'tag'
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Image and package
        run: |
          build=(docker build -f packaging/Dockerfile --build-arg MAJOR --build-arg DEBFULLNAME --build-arg DEBEMAIL)
          "${build[@]}" --target package --output .build/release .
          "${build[@]}" --tag "$OROCHI_IMAGE" .
      - name: The README's example runs in the image
        run: |
          docker run --detach --name single --env POSTGRES_PASSWORD "$OROCHI_IMAGE"
          timeout 120 sh -c 'until docker exec single pg_isready --host 127.0.0.1; do sleep 1; done'
          . scripts/common.sh
          readme_example | docker exec --interactive --user postgres single psql -X -v ON_ERROR_STOP=1
      - name: The Compose cluster survives the loss of a machine
        run: |
          sql() { docker compose exec -T b2 psql -XAt app --command "$1"; }
          docker compose up --wait --wait-timeout 600
          sql "CREATE TABLE t AS SELECT generate_series(1, 1000) id"
          sql "SELECT orochi.create_distributed_table('t', 'id')"
          docker compose kill a1 a3
          test "$(sql 'SELECT count(*) FROM t')" = 1000
      - name: Logs
        if: failure()
        run: docker logs single && docker compose logs
      - name: Archive and checksums
        working-directory: .build/release
        run: |
          docker save "$OROCHI_IMAGE" | gzip > "orochi-$MAJOR-${{ matrix.arch }}.tar.gz"
          sha256sum -- *.deb *.tar.gz > "orochi-$MAJOR-${{ matrix.arch }}.sha256"
      - uses: actions/upload-artifact@v4
        with:
          name: orochi-${{ matrix.major }}-${{ matrix.arch }}
          path: .build/release
          include-hidden-files: true
          if-no-files-found: error
  manual:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
      - name: Trust the checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Manual
        run: scripts/build-manual
      - uses: actions/upload-artifact@v4
        with:
          name: manual
          path: .build/manual
          include-hidden-files: true
          if-no-files-found: error
