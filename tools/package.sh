#!/usr/bin/env bash
# Builds a .deb and an .rpm from a prebuilt weft binary.
#   cargo build --profile dist --bin weft && tools/package.sh target/dist out
#   VERSION=0.3.0~rc1 tools/package.sh target/dist out      overrides the version in Cargo.toml
#   COMPRESS=no tools/package.sh target/debug out           for tests: builds larger packages in seconds instead of minutes
#   QUICK=yes tools/package.sh target/debug out             like COMPRESS=no, but builds only the .deb
#   HOST_WEFT=PROGRAM tools/package.sh FOLDER out           for another architecture: PROGRAM writes the completions and man pages
# The packages have the architecture of the binary. Packages of a static binary do not depend on a C library.
# [package.metadata.deb] and [package.metadata.generate-rpm] in Cargo.toml define their contents.
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh
. tools/architectures.sh

[[ $# = 2 && -x $1/weft ]] || die "usage: tools/package.sh BUILD-FOLDER OUT, with a built weft in BUILD-FOLDER"
weft=$(realpath "$1/weft") out=$(realpath -m "$2")
need_deb_builder
architecture=$(program_architecture "$weft") host_weft=${HOST_WEFT:-$weft}
machine=$(machine_name "$architecture")
need_binutils "$architecture"
[ "$(program_architecture "$host_weft")" = "$(dpkg --print-architecture)" ] ||
  die "$host_weft does not run on this machine: set HOST_WEFT to a weft of the same version that does"

# Both formats use xz. Debian 11's dpkg cannot read zstd, and rpm 4.14 only can if it was built with that option.
deb_options=(--compress-type xz) rpm_options=(--payload-compress xz)
if [ -n "${QUICK:-}" ] || [ "${COMPRESS:-}" = no ]; then
  deb_options+=(--fast) rpm_options=(--payload-compress none)
fi
if is_static "$weft"; then
  target=$machine-unknown-linux-musl
  deb_options+=(--variant static) rpm_options+=(--auto-req disabled)
else
  [ "$architecture" = "$(dpkg --print-architecture)" ] || die "$weft is for another architecture, so it must be static"
  target=$machine-unknown-linux-gnu
  rpm_options+=(--auto-req builtin)
fi
VERSION=${VERSION:-$(cargo pkgid | sed 's/.*[#@]//')}

# cargo-deb and cargo-generate-rpm resolve the `target/release/…` paths of Cargo.toml in the target folder. Point
# them at a staging folder that has only the files to package.
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
export CARGO_TARGET_DIR=$stage
share=$stage/$target/release/share
mkdir -p "$out" "$share"/{man/man1,bash-completion/completions,fish/vendor_completions.d} \
  "$share"-deb/{doc/weft,zsh/vendor-completions} "$share"-rpm/zsh/site-functions
# Keep the symbol table for backtraces, as the profile `dist` does.
"$machine-linux-gnu-strip" --strip-debug -o "$stage/$target/release/weft" "$weft"
"$host_weft" completion bash >"$share/bash-completion/completions/weft"
"$host_weft" completion fish >"$share/fish/vendor_completions.d/weft.fish"
"$host_weft" completion zsh | tee "$share-deb/zsh/vendor-completions/_weft" >"$share-rpm/zsh/site-functions/_weft"
"$host_weft" man "$share/man/man1" >/dev/null
gzip -9n "$share"/man/man1/*
if is_static "$weft"; then
  mkdir -p "$share-rpm/licenses/weft"
  tools/static-notices.sh | tee "$share-rpm/licenses/weft/NOTICE" | gzip -9n >"$share-deb/doc/weft/NOTICE.gz"
fi

# changelog_entries PAGE prints a page of the release notes as plain text, with lines that are short enough for lintian.
changelog_entries() {
  local line
  # Each paragraph and list item becomes one line first, because a link can span lines.
  sed -zE 's/([^\n])\n *([^\n* ]|\*\*)/\1 \2/g' "$1" | sed -E 's/\[([^]]*)\]\([^)]*\)/\1/g; s/\*\*//g' |
    while IFS= read -r line; do
      case $line in
        '' | '# '*) ;;
        '##'*) printf '\n  [ %s ]\n' "${line#* }" ;;
        *) fold -s -w 74 <<<"${line#\* }" | sed 's/ *$//; 1s/^/  * /; 2,$s/^/    /' ;;
      esac
    done
}

# Write the changelog from the latest release notes. It has the date of the last commit, so that the package is
# reproducible.
{
  printf 'weft (%s-1) unstable; urgency=medium\n' "$VERSION"
  changelog_entries "$(printf '%s\n' docs/src/releases/[0-9]*.md | sort -V | tail -n 1)"
  printf '\n -- The weft maintainers <weft@example.invalid>  %s\n' "$(git log -1 --format=%cD 2>/dev/null || date -R)"
} | gzip -9n >"$share-deb/doc/weft/changelog.Debian.gz"

step "deb"
cargo deb --no-build --no-strip --quiet --target "$target" "${deb_options[@]}" --deb-version "$VERSION-1" --output "$out"
[ -z "${QUICK:-}" ] || exit 0

step "rpm"
need_rpm_builder
cargo generate-rpm --target "$target" --arch "$machine" "${rpm_options[@]}" --set-metadata "version = \"$VERSION\"" --output "$out"
ls -l "$out"
