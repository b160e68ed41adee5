# .ci/release builds these images. Its context has a folder for each architecture, with the program and with files
# from Debian. No instruction runs a program, so any machine can build for any architecture.

# With --target etcd: an image that stands in for etcd's (docs/operate/distributions.md). Like that one, it runs as root
# and has no entry point.
FROM scratch AS etcd
ARG TARGETARCH
# glibc, and the public CAs for backups to S3.
COPY $TARGETARCH/base/ /
COPY licenses/ /usr/share/doc/dkv/
COPY $TARGETARCH/etcd/usr/bin/etcdctl /usr/local/bin/
COPY $TARGETARCH/etcd/usr/bin/etcdutl /usr/local/bin/
COPY $TARGETARCH/etcd/usr/share/doc/etcd-client/copyright /usr/share/doc/etcd/
COPY $TARGETARCH/etcd/var/lib/dpkg/ /var/lib/dpkg/
# kubeadm's image has had bash as /bin/sh, and backup scripts call etcdctl through it.
COPY $TARGETARCH/shell/usr/bin/bash-static /usr/bin/sh
COPY $TARGETARCH/shell/usr/share/doc/bash-static/ /usr/share/doc/bash-static/
COPY $TARGETARCH/shell/var/lib/dpkg/ /var/lib/dpkg/
# Installers copy single programs out of the image, so none is a symbolic link.
COPY $TARGETARCH/dkv /usr/local/bin/
COPY $TARGETARCH/dkv /usr/local/bin/etcd
COPY empty/ /var/etcd/
COPY empty/ /var/lib/etcd/
# zap makes JSON the default format of the log. DKV_LOG_FORMAT would override the format in etcd's variable or file.
ENV DKV_LOGGER=zap DKV_SNAPSHOT_FORMAT=etcd
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
CMD ["/usr/local/bin/etcd"]

# The default: an unprivileged image.
FROM scratch AS dkv
ARG TARGETARCH
COPY $TARGETARCH/base/ /
COPY licenses/ /usr/share/doc/dkv/
COPY $TARGETARCH/dkv /usr/local/bin/
# Called as etcd, the program is `dkv serve`. Called as etcdutl, it checks and restores backups.
COPY links/ /usr/local/bin/
COPY --chown=10001:10001 state/ /var/lib/
# The file makes the member listen on all addresses, which a published port needs. This is the weakest source of
# settings, so any flag, variable or file of the user overrides it.
COPY dkv.toml /etc/
ENV ETCD_CONFIG_FILE=/etc/dkv.toml
USER 10001:10001
WORKDIR /var/lib/dkv
VOLUME /var/lib/dkv
EXPOSE 2379 2380
ENTRYPOINT ["dkv"]
CMD ["serve"]
