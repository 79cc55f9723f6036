# The official postgres image with Orochi installed and preloaded. See docs/guides/containers.md.
#
#   docker build -f packaging/Dockerfile -t orochi:18 --build-arg MAJOR=18 .
#
# With `--target package --output DIRECTORY`, it builds only the Debian package.
ARG MAJOR=18
ARG DEBIAN=bookworm

FROM rust:1.100-slim-$DEBIAN AS toolchain
RUN rustup component add rustfmt

FROM postgres:$MAJOR-$DEBIAN AS build
ENV RUSTUP_HOME=/usr/local/rustup CARGO_HOME=/usr/local/cargo PATH=/usr/local/cargo/bin:$PATH
COPY --from=toolchain /usr/local/rustup /usr/local/rustup
COPY --from=toolchain /usr/local/cargo /usr/local/cargo
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates
WORKDIR /orochi
COPY . .
ARG OROCHI_PROFILE=release
ARG DEBFULLNAME
ARG DEBEMAIL
RUN scripts/package

FROM scratch AS package
COPY --from=build /orochi/.build/package/*.deb /

# The entry point is inherited. initdb copies the sample configuration into each new data directory.
FROM postgres:$MAJOR-$DEBIAN
RUN --mount=from=package,target=/mnt \
    apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates /mnt/*.deb \
    && rm -rf /var/lib/apt/lists/* \
    && printf '%s\n' "shared_preload_libraries = 'orochi'" "max_worker_processes = 32" >> "/usr/share/postgresql/$PG_MAJOR/postgresql.conf.sample" \
    && install -d -o postgres -g postgres /var/lib/orochi
COPY packaging/orochi-compose /usr/local/bin/
LABEL org.opencontainers.image.title=Orochi
