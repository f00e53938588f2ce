# The program, the libraries that it links, root certificates for buckets, and BusyBox for health checks and scripts. From the repository's root:
#
#   docker build -f configs/docker/Dockerfile --build-arg FLOTILLA_COMMIT=$(git rev-parse --short=12 HEAD) -t localhost/flotilla .

FROM rust:1-slim-bookworm AS build
SHELL ["/bin/bash", "-o", "pipefail", "-c"]
# Debian keeps only the newest version of a package.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install -y --no-install-recommends busybox ca-certificates && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY . .
ARG FLOTILLA_COMMIT
RUN cargo build --release --locked --bin flotilla --features s3

# The program keeps its symbols, so that backtraces name functions. A new volume inherits the owner of its mount point.
WORKDIR /image
RUN install -D /source/target/release/flotilla bin/flotilla \
 && install /bin/busybox bin/ \
 && busybox --list | grep -vx busybox | xargs -I NAME ln -s busybox bin/NAME \
 && ldd bin/flotilla bin/busybox | grep -oE '\s/\S+' | sort -u | xargs cp --parents -t . \
 && cp --parents -t . /usr/share/doc/busybox/copyright /usr/share/doc/libc6/copyright /usr/share/doc/libgcc-s1/copyright \
 && cp --parents -t . /etc/ssl/certs/ca-certificates.crt /usr/share/doc/ca-certificates/copyright \
 && install -D -m 644 -t usr/share/doc/flotilla /source/LICENSE-* \
 && install -D -m 644 -t etc/flotilla /source/configs/docker/flotilla.toml \
 && echo 'flotilla:x:10001:10001::/var/lib/flotilla:/bin/sh' > etc/passwd \
 && echo 'flotilla:x:10001:' > etc/group \
 && install -d -m 1777 tmp \
 && install -d -m 700 -o 10001 -g 10001 var/lib/flotilla etc/flotilla/certs etc/flotilla/authority

FROM scratch
COPY --from=build /image /
ENV PATH=/bin FLOTILLA_CONFIG=/etc/flotilla/flotilla.toml
USER 10001:10001
WORKDIR /var/lib/flotilla
VOLUME /var/lib/flotilla
# Redis clients, other nodes, admin.
EXPOSE 7001 7101 7201
# BusyBox ignores no_proxy, so `-Y off` keeps the check away from an http_proxy.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["wget", "-q", "-Y", "off", "-O", "-", "http://127.0.0.1:7201/healthz"]
ENTRYPOINT ["flotilla"]
CMD ["serve"]
