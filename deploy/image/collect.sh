#!/usr/bin/env bash
# Assembles the root file system of the image: the binaries and their libraries. Needs netbase and
# ca-certificates.
#   deploy/image/collect.sh BUILD-FOLDER OUT            binaries of this machine's architecture, with this machine's nft
#   deploy/image/collect.sh BUILD-FOLDER OUT PACKAGES   binaries of any architecture, with the output of unpack-nftables.sh
set -euo pipefail
from=$1 out=$2 packages=${3:-}
PATH=$PATH:/usr/sbin:/sbin

# add_native PROGRAM PATH-IN-THE-IMAGE
add_native() {
  install -D -s -m755 "$1" "$out$2"
  # Copy every path that ldd prints: the shared libraries and the dynamic loader. A static binary has neither.
  { ldd "$1" 2>/dev/null | grep -o '/[^ ]*' || true; } | while read -r library; do
    install -D -m755 "$(realpath "$library")" "$out$library"
  done
}

# add_cross PROGRAM PATH-IN-THE-IMAGE uses readelf, because ldd cannot load a program of another architecture.
add_cross() {
  local loader
  install -D -s --strip-program="$triplet-strip" -m755 "$1" "$out$2"
  loader=$(LC_ALL=C readelf --program-headers "$1" | sed -n 's/.*program interpreter: \(.*\)]/\1/p')
  [ -z "$loader" ] || install -D -m755 "$(find_library "${loader##*/}")" "$out$loader"
  add_needed_libraries "$1"
}

# add_needed_libraries FILE copies the file's shared libraries recursively. It skips the loader, which add_cross
# has copied.
add_needed_libraries() {
  local name library
  for name in $(LC_ALL=C readelf --dynamic "$1" | sed -n 's/.*(NEEDED).*\[\(.*\)]/\1/p'); do
    [[ $name != ld-linux* && ! -e $out/lib/$triplet/$name ]] || continue
    library=$(find_library "$name")
    install -D -m755 "$library" "$out/lib/$triplet/$name"
    add_needed_libraries "$library"
  done
}

# find_library NAME prints the path of a library. Debian 12 has libraries in both /lib and /usr/lib.
find_library() {
  local library
  for library in "$packages"{,/usr}"/lib/$triplet/$1"; do
    [ ! -e "$library" ] || { echo "$library"; return; }
  done
  echo "error: $packages lacks the library $1" >&2
  return 1
}

if [ -z "$packages" ]; then
  add=add_native nft=$(command -v nft)
else
  add=add_cross nft=$packages/usr/sbin/nft
  triplet=$(basename "$packages"/usr/lib/*-linux-gnu)
  for notice in "$packages"/usr/share/doc/*/copyright; do install -D -m644 "$notice" "$out${notice#"$packages"}"; done
fi
mkdir -p "$out"/{data,tmp,run,var}
for program in weft weft-demo weft-kubernetes weft-cni; do $add "$from/$program" "/$program"; done
# `weft capture` runs nft, which reads protocol names from /etc/protocols.
$add "$nft" /usr/sbin/nft
install -D -m644 -t "$out/etc" /etc/protocols
install -D -m644 -t "$out/etc/ssl/certs" /etc/ssl/certs/ca-certificates.crt
ln -sf weft "$out/envoy"
# Docker reports the paths of network namespaces under /var/run.
ln -sfn ../run "$out/var/run"
# Only root can change the owner. Other callers set the owner when they create the archive.
[ $EUID != 0 ] || chown -R 65532:65532 "$out/data" "$out/tmp"
