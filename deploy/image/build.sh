#!/usr/bin/env bash
# Compiles the binaries of the Docker image into target/dist, for this machine's architecture. Run this script
# from the repository root.
set -euo pipefail

cargo build --locked --profile dist -p weft -p weft-demo -p weft-kubernetes --bin weft --bin weft-demo --bin weft-kubernetes
# The CNI plugin is linked statically, because it runs directly on nodes whose libraries are unknown.
cargo rustc --locked --profile dist -p weft-cni --bin weft-cni -- -C target-feature=+crt-static
