#!/usr/bin/env bash
# Builds a release of the last commit for this machine's architecture: tarball, deb, rpm, image, chart and checksums.
# It publishes nothing. Runs on Debian or Ubuntu, without Docker; root is only needed to install missing tools.
#   tools/release.sh VERSION [OUT]                    OUT is new or empty; default: target/weft-VERSION
#   BUILT=target/debug tools/release.sh VERSION OUT   for tests: takes these programs, compresses little, accepts a changed tree
# tests/release.sh checks the result.
set -euo pipefail
version=${1:-} out=${2:+$(realpath -m "$2")} built=${BUILT:+$(realpath -e "$BUILT")}
cd "$(dirname "$0")/.."
. tools/lib.sh
umask 022

main() {
  local target
  target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
  out=${out:-$target/weft-$version}
  commit=$(git rev-parse --short=8 HEAD)
  check_sources
  [ ! -e "$out" ] || [ -z "$(ls -A "$out")" ] || die "$out is not empty"
  install_tools

  if [ -n "$built" ]; then
    gzip_level=1 compress_packages=no
  else
    step "compiling weft $version at $commit"
    WEFT_REVISION=$commit CARGO_TARGET_DIR=$target deploy/image/build.sh
    # The build is long, and the tree may have been edited meanwhile.
    check_sources
    built=$target/dist gzip_level=9 compress_packages=yes
  fi
  check_program

  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  mkdir "$work/out"
  SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
  export SOURCE_DATE_EPOCH
  architecture=$(dpkg --print-architecture)
  describe >"$work/out/RELEASE.txt"
  step "tarball"
  write_tarball
  QUICK='' COMPRESS=$compress_packages VERSION=$version tools/package.sh "$built" "$work/out"
  step "image"
  write_image
  step "chart"
  helm package deploy/helm/weft --destination "$work/out" >/dev/null
  mv "$work/out/weft-$version.tgz" "$work/out/weft-chart-$version.tgz"
  (cd "$work/out" && sha256sum -- *) >"$work/SHA256SUMS"

  mkdir -p "$out"
  mv "$work"/out/* "$work/SHA256SUMS" "$out"
  step "$out"
  ls -sh1 "$out"
  cat "$out/RELEASE.txt"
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
  need_deb nft:nftables /etc/protocols:netbase /etc/ssl/certs/ca-certificates.crt:ca-certificates
  need_deb_builder
  need_rpm_builder
  need_conda kubernetes-helm 4.2.0 helm
}

check_program() {
  local printed
  printed=$("$built/weft" version)
  if ! grep -qwF "v$version" <<<"$printed" || ! grep -qF "$commit" <<<"$printed"; then
    die "$built/weft is not version $version at $commit; it prints: $printed"
  fi
}

describe() {
  local glibc
  # The loader refuses a program if the machine's glibc lacks one of these symbol versions.
  glibc=$(readelf --version-info "$built"/weft{,-demo} | grep -o 'GLIBC_[0-9][0-9.]*' | sort -V | tail -n 1)
  printf 'Version: %s\nCommit: %s\nArchitecture: %s\nOldest glibc: %s\n' "$version" "$commit" "$architecture" "${glibc#GLIBC_}"
}

# archive OWNER-ID TAR-ARGUMENT... leaves out the user and the clock of this machine.
archive() {
  tar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --numeric-owner --owner="$1" --group="$1" --mode=go=rX "${@:2}"
}

write_tarball() {
  local name=weft-$version-linux-$architecture shell
  local files=$work/$name
  mkdir -p "$files"/{completions,man}
  # The names of functions stay, for backtraces.
  strip --strip-debug -o "$files/weft" "$built/weft"
  strip -o "$files/weft-demo" "$built/weft-demo"
  cp -r tools/try.sh LICENSE "$work/out/RELEASE.txt" deploy/{dns,systemd,weft.d} "$files"
  for shell in bash fish zsh; do "$built/weft" completion $shell >"$files/completions/weft.$shell"; done
  "$built/weft" man "$files/man" >/dev/null
  archive 0 -C "$work" -c "$name" | gzip -n "-$gzip_level" >"$work/out/$name.tar.gz"
}

# The Dockerfile's two images in the format of `docker save`. They share their only layer.
write_image() {
  local files=$work/root image=$work/image layer
  mkdir "$image"
  deploy/image/collect.sh "$built" "$files"
  archive 0 -C "$files" -cf "$image/layer.tar" --exclude=./data --exclude=./tmp .
  archive 65532 -C "$files" -rf "$image/layer.tar" ./data ./tmp
  layer=$(sha256sum <"$image/layer.tar" | cut -d' ' -f1)
  # tests/release.sh compares these settings with the Dockerfile's.
  image_config "$layer" '"User": "65532:65532", "Entrypoint": ["/weft"], "Volumes": {"/data": {}}' >"$image/weft.json"
  image_config "$layer" '"User": "101:101", "Entrypoint": ["/envoy"]' >"$image/sidecar.json"
  cat >"$image/manifest.json" <<END
[{"Config": "weft.json", "RepoTags": ["weft:$version"], "Layers": ["layer.tar"]},
 {"Config": "sidecar.json", "RepoTags": ["weft-sidecar:$version"], "Layers": ["layer.tar"]}]
END
  archive 0 -C "$image" -c manifest.json weft.json sidecar.json layer.tar |
    gzip -n "-$gzip_level" >"$work/out/weft-image-$version-$architecture.tar.gz"
}

# image_config LAYER-SHA256 SETTINGS
image_config() {
  local created
  created=$(date --utc --date="@$SOURCE_DATE_EPOCH" +%FT%TZ)
  cat <<END
{"architecture": "$architecture", "os": "linux", "created": "$created",
 "config": {$2, "WorkingDir": "/",
   "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
   "Labels": {"org.opencontainers.image.version": "$version", "org.opencontainers.image.revision": "$commit"}},
 "history": [{"created": "$created", "created_by": "tools/release.sh"}],
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$1"]}}
END
}

case $#:$version in
  1:-h | 1:--help) usage ;;
  [12]:[0-9]*) main ;;
  *) die "usage: tools/release.sh VERSION [OUT], with a version such as 1.2.3" ;;
esac
