#!/usr/bin/env bash
# Builds a release of the last commit: static binaries for amd64 and arm64 as tarballs, debs, rpms and images,
# plus the Windows zip file, the chart, the install script and checksums. It publishes nothing. Runs on Debian or
# Ubuntu, without Docker. Root is only needed to install tools.
#   tools/release.sh VERSION [OUT]              OUT must be new or empty; default: target/weft-VERSION
#   BUILT=FOLDER tools/release.sh VERSION OUT   for tests: uses the binaries in FOLDER/{amd64,arm64,windows}, compresses less,
#                                               and allows uncommitted changes. BUILT_COMMIT is their commit (default: HEAD).
# tests/release.sh checks the result.
set -euo pipefail
version=${1:-} out=${2:+$(realpath -m "$2")} built=${BUILT:+$(realpath -e "$BUILT")}
cd "$(dirname "$0")/.."
. tools/lib.sh
. tools/architectures.sh
umask 022

PROGRAMS=(weft weft-demo weft-kubernetes weft-cni)

main() {
  target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
  out=${out:-$target/weft-$version}
  commit=$(git rev-parse --short=8 HEAD)
  host=$(dpkg --print-architecture)
  check_sources
  [ ! -e "$out" ] || [ -z "$(ls -A "$out")" ] || die "$out is not empty"
  install_tools
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  mkdir "$work/out"

  if [ -n "$built" ]; then
    programs=$built gzip_level=1 compress_packages=no
    commit=$(git rev-parse --short=8 "${BUILT_COMMIT:-HEAD}")
    for_each_architecture check_programs
    for_each_architecture unpack_nftables
    BUILT=$built/windows tools/release-windows.sh "$version" "$work/out"
  else
    programs=$work/programs gzip_level=9 compress_packages=yes
    # Download before the long build, so that a failed download is reported early.
    for_each_architecture unpack_nftables
    for_each_architecture compile
    step "zip file for Windows"
    tools/release-windows.sh "$version" "$work/out"
    # Check again, because the working tree may have changed during the long build.
    check_sources
    for_each_architecture check_programs
  fi

  SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
  export SOURCE_DATE_EPOCH
  write_files
  mkdir -p "$out"
  mv "$work"/out/* "$work/SHA256SUMS" "$out"
  step "$out"
  ls -sh1 "$out"
  cat "$out/RELEASE.txt"
}

# for_each_architecture FUNCTION
for_each_architecture() {
  local architecture
  for architecture in "${ARCHITECTURES[@]}"; do "$1" "$architecture"; done
}

check_sources() {
  check_version Cargo.toml '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p'
  check_version deploy/helm/weft/Chart.yaml 's/^version: //p'
  check_version deploy/helm/weft/Chart.yaml 's/^appVersion: //p'
  [ -n "$built" ] || [ -z "$(git status --porcelain --untracked-files=normal)" ] ||
    die "the tree has changes that are not committed: see git status"
  [[ $(git rev-parse HEAD) = "$commit"* ]] || die "the last commit is no longer $commit"
}

# check_version FILE SED-SCRIPT
check_version() {
  local found
  found=$(sed -n "$2" "$1")
  [ "$found" = "$version" ] || die "$1 has the version $found, not $version"
}

install_tools() {
  local architecture
  need_deb jq:jq /etc/protocols:netbase /etc/ssl/certs/ca-certificates.crt:ca-certificates
  for architecture in "${ARCHITECTURES[@]}"; do
    need_binutils "$architecture"
    [ "$architecture" = "$host" ] || need_deb "qemu-$(machine_name "$architecture")-static:qemu-user-static"
  done
  need_wine
  need_deb_builder
  need_rpm_builder
  need_conda kubernetes-helm 4.2.0 helm
}

# unpack_nftables ARCHITECTURE
unpack_nftables() {
  step "nftables for $1"
  deploy/image/unpack-nftables.sh "$1" "$work/nftables-$1"
}

# compile ARCHITECTURE
compile() {
  local triple
  triple=$(machine_name "$1")-unknown-linux-musl
  step "compiling weft $version at $commit for $triple"
  WEFT_REVISION=$commit CARGO_TARGET_DIR=$target tools/cross.sh "$triple" build --locked --profile dist \
    -p weft -p weft-demo -p weft-kubernetes -p weft-cni --bin weft --bin weft-demo --bin weft-kubernetes --bin weft-cni
  mkdir -p "$programs"
  ln -s "$target/$triple/dist" "$programs/$1"
}

# check_programs ARCHITECTURE
check_programs() {
  local name program found printed emulator=()
  for name in "${PROGRAMS[@]}"; do
    program=$programs/$1/$name
    [ -x "$program" ] || die "$program is missing or not executable"
    found=$(program_architecture "$program")
    [ "$found" = "$1" ] || die "$program has the architecture $found, not $1"
    is_static "$program" || die "$program is not static: build it with tools/cross.sh"
  done
  [ "$1" = "$host" ] || emulator=("qemu-$(machine_name "$1")-static")
  printed=$("${emulator[@]}" "$programs/$1/weft" version)
  if ! grep -qwF "v$version" <<<"$printed" || ! grep -qF "$commit" <<<"$printed"; then
    die "$programs/$1/weft is not version $version at $commit; it prints: $printed"
  fi
}

write_files() {
  local architecture
  printf 'Version: %s\nCommit: %s\nLinux architectures: %s\nLinux C library: musl, linked statically\n' \
    "$version" "$commit" "${ARCHITECTURES[*]}" >"$work/out/RELEASE.txt"
  tools/static-notices.sh >"$work/NOTICE"
  for architecture in "${ARCHITECTURES[@]}"; do
    step "tarball for $architecture"
    write_tarball "$architecture"
    QUICK='' COMPRESS=$compress_packages VERSION=$version HOST_WEFT=$programs/$host/weft \
      tools/package.sh "$programs/$architecture" "$work/out"
    step "image for $architecture"
    write_layer "$architecture"
  done
  step "image archives"
  GZIP_LEVEL=$gzip_level tools/image-archives.sh "$version" "$commit" "$work/layers" "$work/out"
  step "chart"
  helm package deploy/helm/weft --destination "$work/out" >/dev/null
  mv "$work/out/weft-$version.tgz" "$work/out/weft-chart-$version.tgz"
  install -m755 tools/install.sh "$work/out"
  (cd "$work/out" && sha256sum -- *) >"$work/SHA256SUMS"
}

# write_tarball ARCHITECTURE
write_tarball() {
  local name=weft-$version-linux-$1 shell strip
  local files=$work/$name
  strip=$(machine_name "$1")-linux-gnu-strip
  mkdir -p "$files"/{completions,man}
  # Keep the symbol table for backtraces.
  "$strip" --strip-debug -o "$files/weft" "$programs/$1/weft"
  "$strip" -o "$files/weft-demo" "$programs/$1/weft-demo"
  cp -r tools/try.sh LICENSE "$work/NOTICE" "$work/out/RELEASE.txt" deploy/{dns,systemd,weft.d} "$files"
  cp -r --parents deploy/compose examples/guide examples/vm-cluster/shop "$files"
  cp deploy/tarball/README.md "$files"
  for shell in bash fish zsh; do "$programs/$host/weft" completion $shell >"$files/completions/weft.$shell"; done
  "$programs/$host/weft" man "$files/man" >/dev/null
  archive 0 -C "$work" -c "$name" | gzip -n "-$gzip_level" >"$work/out/$name.tar.gz"
}

# write_layer ARCHITECTURE writes the only layer, which both images share.
write_layer() {
  local files=$work/root-$1 layer=$work/layers/$1.tar
  mkdir -p "$work/layers"
  deploy/image/collect.sh "$programs/$1" "$files" "$work/nftables-$1"
  install -D -m644 -t "$files/usr/share/doc/weft" LICENSE "$work/NOTICE"
  archive 0 -C "$files" -cf "$layer" --exclude=./data --exclude=./tmp .
  archive 65532 -C "$files" -rf "$layer" ./data ./tmp
}

# archive OWNER-ID TAR-ARGUMENT... runs tar with a fixed owner and modification time, so that the archive is
# reproducible.
archive() {
  tar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --numeric-owner --owner="$1" --group="$1" --mode=go=rX "${@:2}"
}

case $#:$version in
  1:-h | 1:--help) usage ;;
  [12]:[0-9]*) main ;;
  *) die "usage: tools/release.sh VERSION [OUT], with a version such as 1.2.3" ;;
esac
