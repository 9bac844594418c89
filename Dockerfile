# The `idempotency` command in Envoy's official image, for the architecture of the machine that builds it:
#
#   docker build -t envoy-idempotency .
#
# Mount the folder with your settings at /etc/idempotency. See docs/start/install.md#the-container-image.

# A version of Envoy that is based on Ubuntu, so not a distroless one. The default is the version in .envoy-version.
ARG ENVOY_IMAGE=envoyproxy/envoy:v1.40.2

# Envoy's image has glibc 2.35. Built on Debian 12, the command needs no newer one, but from a later Debian it might.
FROM rust:1.100-slim-bookworm AS build
RUN rustup target add wasm32-wasip1
WORKDIR /source
COPY . .
RUN cargo install --locked --path crates/cli --root /built --target-dir /tmp/target && rm -rf /tmp/target

FROM ${ENVOY_IMAGE}
COPY --from=build /built/bin/idempotency /usr/local/bin/
COPY deploy/run/healthcheck /usr/local/bin/
# The second command fails the build if this image's C library is too old.
RUN install -d -o 101 -g 101 /etc/idempotency && idempotency --version
ENV ENVOY_PATH=/usr/local/bin/envoy
WORKDIR /etc/idempotency
# The user `envoy` of the base image. Kubernetes' runAsNonRoot needs the number.
USER 101:101
# `run` must be the first process, because it drains Envoy at SIGTERM.
ENTRYPOINT []
# Without --config, `run` refuses a file that belongs to another user, as a mounted file often does.
CMD ["idempotency", "run", "--config", "idempotency.yaml"]
