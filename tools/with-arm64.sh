#!/usr/bin/env bash
# Runs a command so that it and its child processes can execute static arm64 programs, through qemu-user-static.
#   WEFT=target/aarch64-unknown-linux-musl/dist/weft tools/with-arm64.sh tools/try.sh --once
# weft re-executes itself to start its proxies, so a qemu prefix is not enough: the kernel needs a binfmt_misc
# handler. Unless the machine already runs arm64 programs, the handler is registered in a private user and mount
# namespace, in which the caller appears as root. This changes nothing on the host, and needs Linux 6.7 or later.
set -euo pipefail
root=$(dirname "$0")/..
# shellcheck source=lib.sh
. "$root/tools/lib.sh"

HANDLERS=/proc/sys/fs/binfmt_misc
DEFINITION=/usr/lib/binfmt.d/qemu-aarch64.conf

case ${1:-} in
  -h | --help) cd "$root" && usage ;;
  "") die "usage: tools/with-arm64.sh COMMAND [ARGUMENT...]" ;;
esac
if [ "$(uname -m)" = aarch64 ] || grep -qsx enabled "$HANDLERS/qemu-aarch64"; then exec "$@"; fi

[ -e $DEFINITION ] || die "$DEFINITION is missing: install qemu-user-static"
namespace=(unshare --user --map-root-user --mount)
"${namespace[@]}" mount -t binfmt_misc binfmt_misc $HANDLERS ||
  die "cannot mount binfmt_misc in a user namespace: use Linux 6.7 or later, or enable the handler qemu-aarch64 on the host"
# shellcheck disable=SC2016  # for the inner shell
exec "${namespace[@]}" bash -ec 'mount -t binfmt_misc binfmt_misc "$1"; grep -v "^#" "$2" >"$1/register"; exec "${@:3}"' \
  "$0" $HANDLERS $DEFINITION "$@"
