# From the root of the repository: docker build --file docs/deploy/Dockerfile --tag dkv:local .
FROM rust:1.95-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked --package dkv --bin dkv

# etcd's own etcdctl and etcdutl 3.5. Debian has etcdutl in the package of the server.
FROM debian:trixie-slim AS tools
WORKDIR /tools
RUN apt-get update && apt-get download etcd-client etcd-server \
    && dpkg-deb -x etcd-client_*.deb . && dpkg-deb -x etcd-server_*.deb .

# With --target etcd: an image that stands in for etcd's (docs/operate/distributions.md). Like that one, it runs as root
# and has no entry point.
FROM debian:trixie-slim AS etcd
COPY --from=tools /tools/usr/bin/etcdctl /tools/usr/bin/etcdutl /usr/local/bin/
COPY --from=tools /tools/usr/share/doc/etcd-client/copyright /usr/share/doc/etcd/
COPY --from=build /source/target/release/dkv /usr/local/bin/
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
# Installers copy single programs out of the image, so none is a symbolic link.
RUN ln /usr/local/bin/dkv /usr/local/bin/etcd && mkdir -p /var/etcd /var/lib/etcd
# zap makes JSON the default format of the log. DKV_LOG_FORMAT would override the format in etcd's variable or file.
ENV DKV_LOGGER=zap DKV_SNAPSHOT_FORMAT=etcd
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
CMD ["/usr/local/bin/etcd"]

# The default: an unprivileged image.
FROM debian:bookworm-slim AS dkv
COPY --from=build /source/target/release/dkv /usr/local/bin/dkv
# Backups to S3 need the public CAs.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
# Called as etcd, the program is `dkv serve`. Called as etcdutl, it checks and restores backups.
RUN ln -s dkv /usr/local/bin/etcd && ln -s dkv /usr/local/bin/etcdutl \
    && install -d -o 10001 -g 10001 -m 0700 /var/lib/dkv
USER 10001:10001
WORKDIR /var/lib/dkv
VOLUME /var/lib/dkv
EXPOSE 2379 2380
ENTRYPOINT ["dkv"]
CMD ["serve"]
