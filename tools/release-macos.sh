#!/bin/sh
# Builds the macOS tarball of the last commit, and a SHA256SUMS for it. Runs on an arm64 Mac, and publishes
# nothing.
#   tools/release-macos.sh VERSION OUT                OUT must be new or empty
#   BUILT=FOLDER tools/release-macos.sh VERSION OUT   for tests: uses these binaries, allows uncommitted changes; needs bsdtar
# tools/release.sh builds the other files of a release, and needs Linux.
set -eu
unset CDPATH
umask 022

# This script does not use lib.sh, which needs a current bash and GNU tools that macOS lacks.
die() { printf 'error: %s\n' "$*" >&2; exit 1; }
absolute_path() { case $1 in /*) printf '%s\n' "$1" ;; *) printf '%s\n' "$PWD/$1" ;; esac; }

case $#:${1:-} in
  1:-h | 1:--help) exec sed -n '2,/^[^#]/s/^# //p' "$0" ;;
  2:[0-9]*) ;;
  *) die "usage: tools/release-macos.sh VERSION OUT, with a version such as 1.2.3" ;;
esac
version=$1 out=$(absolute_path "$2") built=${BUILT:+$(absolute_path "$BUILT")}
name=weft-$version-darwin-arm64
cd "$(dirname "$0")/.."
commit=$(git rev-parse --short=8 HEAD)
[ ! -e "$out" ] || [ -z "$(ls -A "$out")" ] || die "$out is not empty"

if [ -z "$built" ]; then
  host=$(rustc --print host-tuple)
  [ "$host" = aarch64-apple-darwin ] || die "this Rust toolchain builds for $host: use an arm64 Mac"
  [ -z "$(git status --porcelain --untracked-files=normal)" ] || die "the tree has changes that are not committed: see git status"
  # Without a deployment target, C libraries are compiled for the macOS version of the SDK. Version 11 is the first for arm64.
  MACOSX_DEPLOYMENT_TARGET=11.0 WEFT_REVISION=$commit \
    cargo build --locked --profile dist -p weft -p weft-demo --bin weft --bin weft-demo
  built=${CARGO_TARGET_DIR:-target}/dist
fi
printed=$("$built/weft" version)
case $printed in
  "weft v$version"[[:space:]]*"$commit"*) ;;
  *) die "$built/weft is not version $version at $commit; it prints: $printed" ;;
esac

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
files=$work/$name
mkdir -p "$files/completions"
# Do not strip the binaries, which the linker has signed. The profile has already removed their debug information.
cp "$built/weft" "$built/weft-demo" tools/try.sh LICENSE "$files"
printf 'Version: %s\nCommit: %s\nSystem: macOS\nArchitecture: arm64\n' "$version" "$commit" >"$files/RELEASE.txt"
for shell in bash fish zsh; do "$built/weft" completion $shell >"$files/completions/weft.$shell"; done
"$built/weft" man "$files/man" >/dev/null
chmod -R go=rX "$files"

# Omit this machine's user and the extended attributes, which macOS would add as files named `._*`.
COPYFILE_DISABLE=1 bsdtar -c --format ustar --uid 0 --gid 0 --numeric-owner -f "$files.tar" -C "$work" "$name"
gzip -n -9 "$files.tar"
(cd "$work" && shasum -a 256 "$name.tar.gz" >SHA256SUMS)
mkdir -p "$out"
mv "$files.tar.gz" "$work/SHA256SUMS" "$out"
cat "$out/SHA256SUMS"
