# weft, its programs for Kubernetes and the services of its demo, in an image without a shell.
#   docker build -f deploy/image/Dockerfile -t weft .
#   docker build -f deploy/image/Dockerfile --target sidecar -t weft-sidecar .     weft's proxy for Nomad jobs
# `--build-arg BUILT=IMAGE` takes /out from an image that has it already, and compiles nothing.
ARG BUILT=built

FROM rust:1.95-bookworm AS built
RUN apt-get update && apt-get install -y --no-install-recommends nftables
WORKDIR /source
COPY . .
# The CNI plugin is static, because it runs on the nodes, with whatever libraries they have.
RUN cargo build --profile dist -p weft -p weft-demo -p weft-kubernetes --bin weft --bin weft-demo --bin weft-kubernetes \
 && cargo rustc --profile dist -p weft-cni -- -C target-feature=+crt-static \
 && deploy/image/collect.sh target/dist /out

FROM ${BUILT} AS files

FROM scratch AS sidecar
COPY --from=files /out /
# Envoy's, whose connections the rules of a transparent proxy leave alone.
USER 101:101
ENTRYPOINT ["/envoy"]

FROM scratch
COPY --from=files /out /
# Nobody's: the image has no users, and needs none.
USER 65532:65532
VOLUME /data
ENTRYPOINT ["/weft"]
