#!/usr/bin/env bash
# Makes a .deb and an .rpm of a weft that is already built; it compiles nothing of weft.
#   cargo build --profile dist --bin weft && tools/package.sh target/dist out
#   VERSION=0.3.0~rc1 tools/package.sh target/dist out      another version than Cargo.toml's
#   COMPRESS=no tools/package.sh target/debug out           larger packages, made in seconds instead of minutes: for tests
#   QUICK=yes tools/package.sh target/debug out             the same, and a .deb alone
# What is in them: [package.metadata.deb] and [package.metadata.generate-rpm] in Cargo.toml.
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh

[ $# = 2 ] && [ -x "$1/weft" ] || die "usage: tools/package.sh BUILD-FOLDER OUT, with a built weft in BUILD-FOLDER"
weft=$(realpath "$1/weft") out=$(realpath -m "$2")
need_deb_builder
deb_options=() rpm_options=()
if [ -n "${QUICK:-}" ] || [ "${COMPRESS:-}" = no ]; then
  deb_options=(--fast) rpm_options=(--payload-compress none)
fi
VERSION=${VERSION:-$(cargo pkgid | sed 's/.*[#@]//')}

# Both tools read `target/release/…` of Cargo.toml from the target folder: here it is one that has only what they need.
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
export CARGO_TARGET_DIR=$stage
share=$stage/release/share
mkdir -p "$out" "$share"/{man/man1,bash-completion/completions,fish/vendor_completions.d} \
  "$share"-deb/{doc/weft,zsh/vendor-completions} "$share"-rpm/zsh/site-functions
# As the profile `dist` does it: names of functions stay, for whoever reads a backtrace.
strip --strip-debug -o "$stage/release/weft" "$weft"
"$weft" completion bash >"$share/bash-completion/completions/weft"
"$weft" completion fish >"$share/fish/vendor_completions.d/weft.fish"
"$weft" completion zsh | tee "$share-deb/zsh/vendor-completions/_weft" >"$share-rpm/zsh/site-functions/_weft"
"$weft" man "$share/man/man1" >/dev/null
gzip -9n "$share"/man/man1/*

# The changes of this version by subject; the date is that of the last commit, so that a package can be made again.
{
  printf 'weft (%s-1) unstable; urgency=medium\n\n' "$VERSION"
  sed -n 's/^## \(.*\)/\n  [ \1 ]/p; s/^[* ]/  &/p' "$(printf '%s\n' changes/[0-9]*.md | sort -V | tail -n 1)"
  printf '\n -- The weft maintainers <weft@example.invalid>  %s\n' "$(git log -1 --format=%cD 2>/dev/null || date -R)"
} | gzip -9n >"$share-deb/doc/weft/changelog.Debian.gz"

step "deb"
cargo deb --no-build --no-strip --quiet "${deb_options[@]}" --deb-version "$VERSION-1" --output "$out"
[ -z "${QUICK:-}" ] || exit 0

step "rpm"
need_rpm_builder
cargo generate-rpm --auto-req builtin "${rpm_options[@]}" --set-metadata "version = \"$VERSION\"" --output "$out"
ls -l "$out"
