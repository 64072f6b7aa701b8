# From the repository root: docker build -f deploy/docker/Dockerfile -t tidegate:0.8.0 .
FROM rust:1.100.1-bookworm AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --locked --release --package tidegate-cli \
    && strip -o /tidegate target/release/tidegate

FROM debian:bookworm-slim
# curl serves the health check. Versions are unpinned so that a rebuild picks up security updates.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 tidegate \
    && useradd --no-log-init --uid 10001 --gid 10001 --home-dir /var/lib/tidegate --shell /usr/sbin/nologin tidegate \
    && install -d -o tidegate -g tidegate /var/lib/tidegate /mnt/lake \
    && install -d /etc/tidegate/credentials
COPY --from=build /tidegate /usr/local/bin/tidegate
COPY --chmod=644 deploy/tidegate.yaml /etc/tidegate/tidegate.yaml
COPY LICENSE /usr/share/doc/tidegate/LICENSE
USER 10001:10001
WORKDIR /var/lib/tidegate
VOLUME /var/lib/tidegate
EXPOSE 7420 7480
# The probe sends no credentials, and the node's certificate need not cover the loopback address.
HEALTHCHECK --interval=10s --start-period=1m \
    CMD ["curl", "--fail", "--silent", "--insecure", "--noproxy", "*", "https://127.0.0.1:7480/readyz"]
ENTRYPOINT ["tidegate"]
CMD ["serve", "--config", "/etc/tidegate/tidegate.yaml"]
