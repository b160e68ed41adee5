# From the root of the repository: docker build --file docs/deploy/Dockerfile --tag dkv:local .
FROM rust:1.95-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked --package dkv --bin dkv

FROM debian:bookworm-slim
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
