# Builds the same image as `cargo xtask dist`, with the current versions of its Debian packages. The build context is the
# directory of the release, with the archive and this directory: docker build -f image/Dockerfile -t localhost/klamm .
ARG BUILDER=debian:12-slim

FROM ${BUILDER} AS builder
RUN apt-get update && apt-get install --yes --no-install-recommends mmdebstrap
COPY image /release/image
COPY klamm-*-linux-*.tar.gz /release/
RUN /release/image/build-layer.sh /release/klamm-*-linux-"$(uname -m)".tar.gz "$(dpkg --print-architecture)" /layer.tar \
    && mkdir /image \
    && tar --extract --same-owner --numeric-owner --file /layer.tar --directory /image

# Keep these settings equal to config.json.
FROM scratch
COPY --from=builder /image /
LABEL org.opencontainers.image.title="Klamm" \
      org.opencontainers.image.description="A broker and controller compatible with Apache Kafka" \
      org.opencontainers.image.licenses="Apache-2.0"
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/opt/kafka/bin
USER 1000
WORKDIR /home/appuser
# The schema registry's port is not listed, because it is off by default and some tools wait for the listed ports.
EXPOSE 9092
VOLUME ["/etc/kafka/secrets", "/mnt/shared/config", "/var/lib/kafka/data"]
CMD ["/etc/kafka/docker/run"]
