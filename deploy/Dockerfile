# syntax=docker/dockerfile:1
# The agent and its commands, and nothing else: no shell, no libraries, no root.
#
#   docker build -f deploy/Dockerfile -t annulus:0.3.0 .
#   docker buildx build -f deploy/Dockerfile --sbom=true --provenance=true --build-arg REVISION="$(git rev-parse HEAD)" \
#       -t registry.example.org/annulus:0.3.0 --push .
#
# Mount the configuration at /etc/annulus/annulus.yaml. Gossip needs a key, from `annulus keygen`, in the environment
# variable ANNULUS__MEMBERLIST__ENCRYPTION_KEYS.
FROM rust:1-alpine AS build
# Alpine's C library is musl, with which programs are static.
RUN apk add --no-cache musl-dev ca-certificates
# Puts the list of crates into the program, from which scanners make an SBOM.
RUN cargo install --locked cargo-auditable@0.7.7
WORKDIR /src
COPY . .
# The program says it, too: `annulus --version`, `annulus_build_info`.
ARG REVISION=unknown
# All checkouts share the cached `target`, and Cargo compares modification times, which COPY preserves. Without `touch`,
# Cargo would reuse code that it compiled from a newer checkout. The lock keeps concurrent builds apart.
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target,sharing=locked \
    find . -path ./target -prune -o -type f -exec touch {} + && \
    ANNULUS_COMMIT="$REVISION" deploy/rootfs /rootfs

FROM scratch
ARG REVISION=unknown
LABEL org.opencontainers.image.title="annulus" \
      org.opencontainers.image.description="A node of a hash ring, and the commands that ask it" \
      org.opencontainers.image.version="0.3.0" \
      org.opencontainers.image.revision="$REVISION" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0"
COPY --from=build /rootfs /
ENV PATH=/usr/bin SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt
# By number, or Kubernetes could not tell that it is not root.
USER 65532:65532
EXPOSE 7946/tcp 7946/udp 8080/tcp
# Kubernetes has probes of its own and ignores this.
HEALTHCHECK --start-period=1m CMD ["annulus", "wait", "--for", "ready", "--timeout", "5s"]
ENTRYPOINT ["/usr/bin/annulus"]
CMD ["agent", "--config", "/etc/annulus/annulus.yaml"]
