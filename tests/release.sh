#!/usr/bin/env bash
# Checks a folder that tools/release.sh has written, by using each file as its users would.
#   tests/release.sh OUT
# Needs root: it runs in a network of its own, with its own Docker daemon, containerd and registry. Programs of the other
# architecture run under qemu, which needs Linux 6.7 for a private binfmt_misc. tests/packages.sh installs and upgrades the deb.
set -Eeuo pipefail
out=$(realpath -e "${1:?usage: tests/release.sh OUT}")
cd "$(dirname "$0")/.."
. tools/lib.sh
. tools/docker.sh
. tools/architectures.sh

if [ "${2:-}" != inside ]; then
  need_deb rpm:rpm lintian:lintian jq:jq skopeo:skopeo docker-registry:docker-registry python3:python3 readelf:binutils \
    qemu-aarch64-static:qemu-user-static unzip:unzip
  need_wine
  need_conda kubernetes-helm 4.2.0 helm
  exec unshare --net --mount --pid --fork --kill-child --mount-proc tests/release.sh "$out" inside
fi
trap 'echo "error: line $LINENO: $BASH_COMMAND" >&2' ERR
docker_prepare
unset "${!DOCKER_@}"
checkout=$PWD
# This folder is on a tmpfs, which disappears with the mount namespace.
work=/var/lib/release
install -d -m755 $work
cd $work

field() { sed -n "s/^$1: //p" "$out/RELEASE.txt"; }
version=$(field Version) commit=$(field Commit) host=$(dpkg --print-architecture)
oci_archive=$out/weft-image-$version-oci.tar
REGISTRY=127.0.0.1:5000

main() {
  local architecture
  check_checksums
  for architecture in "${ARCHITECTURES[@]}"; do
    check_tarball "$architecture"
    check_deb "$architecture"
    check_rpm "$architecture"
  done
  check_windows_archive
  check_binstall
  check_chart
  check_docker
  start_registry
  start_containerd
  for architecture in "${ARCHITECTURES[@]}"; do
    check_selected_image "$architecture"
    check_image_programs "$architecture"
  done
  check_refused_programs
}

# expect DESCRIPTION EXPECTED FOUND
expect() {
  [[ -n $2 && $3 = "$2" ]] || die "$1: expected '$2', found '$3'"
  echo "ok: $1"
}

# expect_in DESCRIPTION SUBSTRING TEXT
expect_in() {
  [[ -n $2 && $3 = *"$2"* ]] || die "$1: '$2' is not in '$3'"
  echo "ok: $1"
}

# expect_match DESCRIPTION REGULAR-EXPRESSION TEXT
expect_match() {
  [[ $3 =~ $2 ]] || die "$1: '$3' does not match '$2'"
  echo "ok: $1"
}

without_root() { setpriv --reuid=65534 --regid=65534 --clear-groups env -i PATH=/usr/bin:/bin:/usr/sbin "$@"; }

# run_as ARCHITECTURE COMMAND... runs a command without root, under qemu if necessary. weft re-executes itself, so
# qemu must be a binfmt_misc handler. The handler is registered in a new user namespace, which has a private
# binfmt_misc.
run_as() {
  if [ "$1" = "$host" ]; then without_root "${@:2}"; return; fi
  # shellcheck disable=SC2016  # for the inner shell
  without_root unshare --user --map-root-user --mount sh -ec '
    mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc
    grep -v "^#" "$0" >/proc/sys/fs/binfmt_misc/register
    exec unshare --user --map-user=65534 --map-group=65534 "$@"' "/usr/lib/binfmt.d/qemu-$(machine_name "$1").conf" "${@:2}"
}

# expect_static ARCHITECTURE PROGRAM
expect_static() {
  local name=${2##*/}
  expect "the architecture of $name" "$1" "$(program_architecture "$2")"
  is_static "$2" || die "$2 is not static"
  # The arm64 kernel of RHEL 8 has pages of 64 KiB, and cannot load segments with a smaller alignment.
  [ "$1" != arm64 ] || expect "$name can be loaded into 64 KiB pages" 0x10000 \
    "$(readelf --wide --program-headers "$2" | awk '$1 == "LOAD" { print $NF }' | sort -u)"
}

# tarball_digest ARCHITECTURE prints the SHA-256 of the weft binary in the unpacked tarball.
tarball_digest() { sha256sum "weft-$version-linux-$1/weft" | cut -d' ' -f1; }

check_checksums() {
  step "release: checksums"
  (cd "$out" && sha256sum --check --strict SHA256SUMS)
  expect "every file has a checksum" "$(find "$out" -type f ! -name SHA256SUMS -printf '%P\n' | sort)" \
    "$(awk '{print $2}' "$out/SHA256SUMS" | sort)"
  expect "RELEASE.txt names the architectures" "${ARCHITECTURES[*]}" "$(field 'Linux architectures')"
  cmp "$checkout/tools/install.sh" "$out/install.sh"
}

check_windows_archive() {
  step "release: zip file for Windows"
  unzip -q "$out/weft-$version-windows-amd64.zip" -d windows
  expect_in "weft.exe prints its commit" "$commit" "$(WINEPREFIX=$work/wine "$checkout/tools/wine.sh" windows/weft.exe version)"
}

# check_tarball ARCHITECTURE unpacks and checks the tarball. Later checks use the unpacked files.
check_tarball() {
  local folder=weft-$version-linux-$1 file printed tried
  step "release: tarball for $1"
  tar -xzf "$out/$folder.tar.gz"
  for file in LICENSE README.md RELEASE.txt dns/unbound.conf systemd/weft.service weft.d/00-defaults.hcl completions/weft.{bash,fish,zsh} \
    man/weft.1 deploy/compose/{setup.sh,remove.sh,weft.yml} examples/guide/{sample.sh,samples/agent.sh} examples/vm-cluster/shop/app.py; do
    [ -s "$folder/$file" ] || die "the tarball lacks $file"
  done
  expect_in "the tarball has musl's notice" "musl as a whole is licensed" "$(<"$folder/NOTICE")"
  for file in weft weft-demo; do expect_static "$1" "$folder/$file"; done
  expect_in "weft keeps the names of its functions" .symtab "$(readelf --sections --wide "$folder/weft")"
  printed=$(run_as "$1" "$folder/weft" version)
  expect_in "weft prints its version" "weft v$version" "$printed"
  expect_in "weft prints its commit" "$commit" "$printed"
  # Hide the checkout under an empty tmpfs, so that try.sh cannot depend on it.
  mount -t tmpfs none "$checkout"
  tried=$(run_as "$1" timeout 600 "$folder/try.sh" --once 2>&1) || die "try.sh has failed: $tried"
  umount "$checkout"
  expect_in "try.sh runs without root and without the checkout" "It works" "$tried"
}

# check_deb ARCHITECTURE
check_deb() {
  local deb=$out/weft_$version-1_$1.deb
  step "release: deb for $1"
  expect "the name, version and architecture" "weft $version-1 $1" "$(dpkg-deb --field "$deb" Package Version Architecture | cut -d' ' -f2 | xargs)"
  expect "the only dependency is systemd" "systemd (>= 239)" "$(dpkg-deb --field "$deb" Depends)"
  expect_match "Debian 11's dpkg knows the compression" '^debian-binary control\.tar\.(gz|xz) data\.tar\.(gz|xz)$' "$(ar t "$deb" | xargs)"
  dpkg-deb --extract "$deb" "deb-$1"
  expect_in "the deb has the tarball's program" "$(tarball_digest "$1")" "$(sha256sum "deb-$1/usr/bin/weft")"
  zcmp "deb-$1/usr/share/doc/weft/NOTICE.gz" "weft-$version-linux-$1/NOTICE"
  lintian --allow-root --fail-on error,warning "$deb"
  echo "ok: lintian finds no error or warning"
  rm -r "deb-$1"
}

# check_rpm ARCHITECTURE
check_rpm() {
  local machine rpm=(rpm --dbpath "$work/rpm") package
  machine=$(machine_name "$1")
  package=$out/weft-$version-1.$machine.rpm
  query() { "${rpm[@]}" --query --queryformat "$1" --package "$package"; }
  step "release: rpm for $1"
  "${rpm[@]}" --checksig "$package"
  expect "the name, version and architecture" "weft $version $machine" "$(query '%{NAME} %{VERSION} %{ARCH}')"
  # rpm 4.14 supports these three rpmlib features. A package in the rpm 6 format would require more.
  expect "the requirements are systemd, a shell and features of rpm 4.14" \
    "/bin/sh config(weft) rpmlib(CompressedFileNames) rpmlib(FileDigests) rpmlib(PayloadFilesHavePrefix) systemd" \
    "$(query '[%{REQUIRENAME}\n]' | LC_ALL=C sort -u | xargs)"
  expect_in "RHEL 8's systemd is enough" "systemd >= 239" "$(query '[%{REQUIRENEVRS}\n]')"
  expect_match "rpm 4.14 knows the compression" '^(xz|gzip|\(none\))$' "$(query '%{PAYLOADCOMPRESSOR}')"
  expect_in "the rpm has the tarball's program" "/usr/bin/weft $(tarball_digest "$1")" "$(query '[%{FILENAMES} %{FILEDIGESTS}\n]')"
  expect_in "the rpm has the notices" /usr/share/licenses/weft/NOTICE "$(query '[%{FILENAMES}\n]')"
}

# Checks the cargo-binstall templates in Cargo.toml by expanding them as documented. The macOS tarball is built on
# a Mac, so only its name is checked.
check_binstall() {
  local templates target file program platform
  step "release: cargo binstall"
  templates=$(
    python3 - "$checkout/Cargo.toml" "$version" <<'END'
import sys, tomllib
package = tomllib.load(open(sys.argv[1], "rb"))["package"]
assert "repository" in package, "{ repo } needs package.repository"
assert package["metadata"]["binstall"]["pkg-fmt"] == "tgz"
for target, override in package["metadata"]["binstall"]["overrides"].items():
    line = " ".join([target, override["pkg-url"], override["bin-dir"]])
    print(line.replace("{ repo }", "REPOSITORY").replace("{ version }", sys.argv[2]).replace("{ bin }", "weft"))
END
  )
  for target in {x86_64,aarch64}-unknown-linux-{gnu,musl} aarch64-apple-darwin; do
    read -r _ file program < <(grep "^$target " <<<"$templates") || die "Cargo.toml has no binstall override for $target"
    file=${file#"REPOSITORY/releases/download/v$version/"}
    if [[ $target = *-darwin ]]; then
      platform=weft-$version-darwin-arm64
      expect "$target names the tarball for macOS" "$platform.tar.gz $platform/weft" "$file $program"
    else
      tar -xzOf "$out/$file" "$program" >installed
      expect "$target gets a program for its processor" "${target%%-*}" "$(machine_name "$(program_architecture installed)")"
    fi
  done
}

check_chart() {
  local chart=$out/weft-chart-$version.tgz key manifests
  step "release: chart"
  for key in version appVersion; do
    expect "the chart's $key" "$version" "$(helm show chart "$chart" | sed -n "s/^$key: //p")"
  done
  manifests=$(helm template weft "$chart" --namespace weft --include-crds --set "image=weft:$version")
  expect_in "the chart renders with the image" "image: \"weft:$version\"" "$manifests"
  expect_in "the chart has the CRDs" CustomResourceDefinition "$manifests"
}

# Loads the images into Docker and tests them. They remain tagged as IMAGE:ARCHITECTURE for later checks.
check_docker() {
  local architecture target image server
  step "release: images in Docker"
  docker_start $work/docker.log
  mkdir out
  tar -c out | docker import - no-programs >/dev/null
  for target in "" sidecar; do
    DOCKER_BUILDKIT=1 docker build --quiet --build-arg BUILT=no-programs --target="$target" \
      -t "weft${target:+-$target}:reference" "$checkout/deploy/image" >/dev/null
  done
  for architecture in "${ARCHITECTURES[@]}"; do
    docker load --quiet --input "$out/weft-image-$version-$architecture.tar.gz"
    for image in weft weft-sidecar; do
      expect "the platform of $image" "linux/$architecture" "$(docker image inspect --format '{{.Os}}/{{.Architecture}}' "$image:$version")"
      expect "$image has the Dockerfile's settings" "$(settings "$image:reference")" "$(settings "$image:$version")"
      docker tag "$image:$version" "$image:$architecture"
    done
  done

  run() { docker run --pull=never --network=none "$@"; }
  expect "the image has the tarball's weft" "$("weft-$version-linux-$host/weft" version)" "$(run "weft:$host" version)"
  expect_in "the sidecar runs" "weft v$version" "$(run "weft-sidecar:$host" --version)"
  expect_in "nft runs" nftables "$(run --entrypoint=nft "weft:$host" --version)"
  expect_in "the controller runs" Usage "$(run --entrypoint=/weft-kubernetes "weft:$host" --help)"
  expect_in "the CNI plugin runs" supportedVersions "$(run --entrypoint=/weft-cni --env=CNI_COMMAND=VERSION "weft:$host")"
  server=$(run --detach "weft:$host" agent -server -bootstrap-expect=1 -bind=127.0.0.1 -data-dir=/data)
  wait_for 60 docker exec "$server" /weft kv put color red || die "the server takes no write: $(docker logs "$server" 2>&1)"
  expect "a server stores a key in its volume" red "$(docker exec "$server" /weft kv get color)"
  docker rm --force "$server" >/dev/null
}

# settings IMAGE prints the image's runtime configuration.
settings() {
  docker image inspect "$1" --format \
    '{{with .Config}}{{.User}} {{.Entrypoint}} {{.Cmd}} {{.Volumes}} {{.Env}} {{.WorkingDir}} {{.ExposedPorts}} {{.StopSignal}}{{end}}'
}

start_registry() {
  local image
  step "release: the multi-architecture images are pushed to a registry"
  echo "{version: 0.1, storage: {filesystem: {rootdirectory: $work/registry}}, http: {addr: '$REGISTRY'}}" >registry.yml
  docker-registry serve registry.yml >registry.log 2>&1 &
  wait_for 30 grep -q "listening on" registry.log || die "the registry does not start: $(<registry.log)"
  for image in weft weft-sidecar; do
    skopeo copy --quiet --all --dest-tls-verify=false "oci-archive:$oci_archive:$image" "docker://$REGISTRY/$image:$version"
    expect "$image is an index of all architectures" "${ARCHITECTURES[*]/#/linux/}" \
      "$(skopeo inspect --raw --tls-verify=false "docker://$REGISTRY/$image:$version" |
        jq --raw-output '[.manifests[].platform | "\(.os)/\(.architecture)"] | join(" ")')"
  done
}

ctr() { command ctr --address $work/containerd.sock "$@"; }

start_containerd() {
  step "release: the multi-architecture images are imported into containerd"
  printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]\n' >containerd.toml
  containerd --config containerd.toml --address $work/containerd.sock --root $work/containerd --state /run/release-containerd \
    >containerd.log 2>&1 &
  wait_for 60 ctr version || die "containerd does not start: $(tail -n 5 containerd.log)"
  ctr images import "$oci_archive" >/dev/null
  expect "the names of the images" "localhost/weft-sidecar:$version localhost/weft:$version" "$(ctr images list --quiet | LC_ALL=C sort | xargs)"
  mkdir imported
  ctr images mount "localhost/weft:$version" imported >/dev/null
  expect "an import selects this machine's architecture" "$host" "$(program_architecture imported/weft)"
}

# check_selected_image ARCHITECTURE pulls the image for that architecture, and mounts its files at
# root-ARCHITECTURE.
check_selected_image() {
  local image
  step "release: a pull for $1"
  for image in weft weft-sidecar; do
    expect "skopeo selects the $image that Docker has loaded" "$(docker image inspect --format '{{.Id}}' "$image:$1")" \
      "sha256:$(skopeo --override-arch "$1" inspect --raw --config --tls-verify=false "docker://$REGISTRY/$image:$version" | sha256sum | cut -d' ' -f1)"
  done
  # Use a new containerd namespace, so that no content of an earlier pull is reused.
  ctr --namespace "$1" images pull --plain-http --platform "linux/$1" "$REGISTRY/weft:$version" >/dev/null
  mkdir "root-$1"
  ctr --namespace "$1" images mount --platform "linux/$1" "$REGISTRY/weft:$version" "root-$1" >/dev/null
}

# check_image_programs ARCHITECTURE runs the image's binaries with only the image's libraries.
check_image_programs() {
  local program in_image=(run_as "$1" env CNI_COMMAND=VERSION LD_BIND_NOW=1 unshare --user --map-root-user --root="root-$1")
  for program in weft weft-demo weft-kubernetes weft-cni; do expect_static "$1" "root-$1/$program"; done
  expect "the architecture of nft" "$1" "$(program_architecture "root-$1/usr/sbin/nft")"
  expect_in "weft runs" "$commit" "$("${in_image[@]}" /weft version)"
  expect_in "the sidecar runs" "weft v$version" "$("${in_image[@]}" /envoy --version)"
  expect_in "the controller runs" Usage "$("${in_image[@]}" /weft-kubernetes --help)"
  expect_in "the CNI plugin runs" supportedVersions "$("${in_image[@]}" /weft-cni </dev/null)"
  if [ "$1" = "$host" ]; then
    expect_in "nft runs" nftables "$("${in_image[@]}" /usr/sbin/nft --version)"
  else
    # Even for --version, libnftables opens a netfilter socket, which qemu 7.2 refuses. All symbols have been resolved by then.
    expect_match "nft loads its libraries" '^nftables v|Unable to initialize Netlink socket' "$("${in_image[@]}" /usr/sbin/nft --version 2>&1 || true)"
  fi
}

check_refused_programs() {
  local architecture
  step "release: unsuitable programs are refused"
  for architecture in "${ARCHITECTURES[@]}"; do
    mkdir -p "programs/$architecture"
    ln -s "$work/root-$architecture"/weft* "programs/$architecture"
  done
  expect_refusal "a program of another architecture" "$work/root-amd64/weft-cni" "weft-cni has the architecture amd64, not arm64"
  expect_refusal "a dynamically linked program" "$work/root-arm64/usr/sbin/nft" "weft-cni is not static"
}

# expect_refusal DESCRIPTION PROGRAM MESSAGE checks that release.sh fails with MESSAGE if PROGRAM replaces the
# arm64 CNI plugin.
expect_refusal() {
  local printed
  ln -sf "$2" programs/arm64/weft-cni
  ! printed=$(BUILT=programs BUILT_COMMIT=$commit "$checkout/tools/release.sh" "$version" refused 2>&1) || die "$1 is accepted"
  expect_in "$1 is refused" "$3" "$printed"
  [ ! -e refused ] || die "a refused release has left files"
}

main
