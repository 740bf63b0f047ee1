#!/usr/bin/env bash
# Puts programs and the libraries that they need into a folder: all that an image holds.
#   deploy/image/collect.sh BUILD-FOLDER OUT
set -euo pipefail
from=$1 out=$2
mkdir -p "$out/data" "$out/tmp"
for program in weft weft-demo; do
  install -s -m755 "$from/$program" "$out/$program"
  # `libc.so.6 => /lib/x86_64-linux-gnu/libc.so.6 (0x…)`, and the loader without an arrow.
  ldd "$from/$program" | grep -o '/[^ ]*' | while read -r library; do
    install -D -m755 "$(realpath "$library")" "$out$library"
  done
done
ln -sf weft "$out/envoy"
chown -R 65532:65532 "$out/data" "$out/tmp"
