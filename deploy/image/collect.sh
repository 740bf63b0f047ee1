#!/usr/bin/env bash
# Puts programs and the libraries that they need into a folder: all that an image holds. Needs nftables and ca-certificates.
#   deploy/image/collect.sh BUILD-FOLDER OUT
set -euo pipefail
from=$1 out=$2
PATH=$PATH:/usr/sbin:/sbin

# add PROGRAM PATH-IN-THE-IMAGE
add() {
  install -D -s -m755 "$1" "$out$2"
  # `libc.so.6 => /lib/x86_64-linux-gnu/libc.so.6 (0x…)`, and the loader without an arrow.
  # A static program has none.
  { ldd "$1" 2>/dev/null | grep -o '/[^ ]*' || true; } | while read -r library; do
    install -D -m755 "$(realpath "$library")" "$out$library"
  done
}

mkdir -p "$out"/{data,tmp,run,var}
add "$from/weft" /weft
add "$from/weft-demo" /weft-demo
add "$from/weft-kubernetes" /weft-kubernetes
add "$from/weft-cni" /weft-cni
# For `weft capture`. It reads the names of protocols from a file.
add "$(command -v nft)" /usr/sbin/nft
install -D -m644 -t "$out/etc" /etc/protocols
install -D -m644 -t "$out/etc/ssl/certs" /etc/ssl/certs/ca-certificates.crt
ln -sf weft "$out/envoy"
# Docker names its namespaces by this path.
ln -sfn ../run "$out/var/run"
# Without root, the caller sets the owner in its archive.
[ $EUID != 0 ] || chown -R 65532:65532 "$out/data" "$out/tmp"
