#!/usr/bin/env bash
# Compiles the programs of the Dockerfile's image into target/dist, for this machine's architecture. Run it in the root of the sources.
set -euo pipefail

cargo build --locked --profile dist -p weft -p weft-demo -p weft-kubernetes --bin weft --bin weft-demo --bin weft-kubernetes
# The CNI plugin is static, because it runs on the nodes, with whatever libraries they have.
cargo rustc --locked --profile dist -p weft-cni --bin weft-cni -- -C target-feature=+crt-static
