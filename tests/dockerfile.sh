#!/usr/bin/env bash
# Runs the Dockerfile's build commands on the files that .dockerignore admits. tests/demo.sh has only a stand-in for cargo, so it
# misses a file that only the compiler needs. This machine's Rust takes the place of the base image: nothing is pulled.
#   tests/dockerfile.sh       a whole release build; needs root or sudo for a Docker daemon of its own
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh

# Docker itself selects the files, and writes them to stdout as a tar archive.
if [ "${1:-}" = context ]; then
  . tools/docker.sh
  docker_prepare
  unset "${!DOCKER_@}"
  docker_start /run/docker.log
  printf 'FROM scratch\nCOPY . /\n' | DOCKER_BUILDKIT=1 docker build --quiet --output type=local,dest=/run/context -f - . >&2
  exec tar -C /run/context -c .
fi

DOCKERFILE=deploy/image/Dockerfile
REVISION=0123abcd
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

rust=$(sed -n 's/^FROM rust:\([0-9.]*\).*/\1/p' $DOCKERFILE)
[[ $(rustc --version) = "rustc $rust."* ]] || die "the Dockerfile has Rust $rust, and this tree $(rustc --version)"
grep -qx 'ARG WEFT_REVISION' $DOCKERFILE || die "the Dockerfile does not pass WEFT_REVISION to the build"
commands=$(sed -n '/^COPY \. \.$/,/^FROM /s/^RUN //p' $DOCKERFILE)
[[ $commands = *" /out" ]] || die "the Dockerfile's build does not end by writing /out: $commands"

step "dockerfile: the context"
mkdir "$work/source"
as_root unshare --net --mount --pid --fork --kill-child --mount-proc tests/dockerfile.sh context | tar -C "$work/source" -x
# Outside the sources, where rustup still finds it.
cp rust-toolchain.toml "$work"
cd "$work/source"

step "dockerfile: $commands"
env -u CARGO_TARGET_DIR WEFT_REVISION=$REVISION sh -ec "${commands% /out} ../out"

# With only the libraries of the image.
printed=$(as_root chroot "$work/out" /weft version)
[[ $printed = *$REVISION* ]] || die "weft version lacks the revision $REVISION: $printed"
[[ $(readelf --program-headers "$work/out/weft-cni") != *INTERP* ]] || die "the CNI plugin is not static"
echo "ok: $printed"
