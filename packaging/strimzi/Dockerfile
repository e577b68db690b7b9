# Klamm as a layer over Strimzi's Kafka image. docs/operating/strimzi.md has the build command.
#
# The base image keeps Java, so Kafka Connect, MirrorMaker 2, Cruise Control and Kafka's own tools still run from it.

# Strimzi's Kafka image, in the version that matches the operator.
ARG STRIMZI_IMAGE
ARG KLAMM_IMAGE=localhost/klamm:0.6.0

FROM ${KLAMM_IMAGE} AS klamm

FROM ${STRIMZI_IMAGE}
COPY --from=klamm --chown=0:0 --chmod=755 /opt/kafka/bin/klamm /usr/local/bin/klamm
COPY --chmod=755 bin/ /opt/kafka/bin/
