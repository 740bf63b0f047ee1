#!/usr/bin/env bash
# Runs the Dockerfile's build commands on the files that .dockerignore allows. This detects missing source files,
# which tests/demo.sh cannot do with its stub of cargo. This machine's Rust toolchain replaces the base image, so
# nothing is pulled.
#   tests/dockerfile.sh       runs a full release build; needs root or sudo for a private Docker daemon
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh

# With the argument `context`, let Docker select the build context, and write it to stdout as a tar archive.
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
# Put the toolchain file in the parent folder, where rustup finds it although it is not in the build context.
cp rust-toolchain.toml "$work"
cd "$work/source"

step "dockerfile: $commands"
env -u CARGO_TARGET_DIR WEFT_REVISION=$REVISION sh -ec "${commands% /out} ../out"

# Run in a chroot, so that only the libraries of the image are available.
printed=$(as_root chroot "$work/out" /weft version)
[[ $printed = *$REVISION* ]] || die "weft version lacks the revision $REVISION: $printed"
[[ $(readelf --program-headers "$work/out/weft-cni") != *INTERP* ]] || die "the CNI plugin is not static"
echo "ok: $printed"
