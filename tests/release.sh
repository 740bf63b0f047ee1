#!/usr/bin/env bash
# Checks a folder that tools/release.sh has written, by using each file as its users would.
#   tests/release.sh OUT
# Needs root: it runs in a network of its own, with its own Docker daemon. tests/packages.sh installs and upgrades the deb.
set -Eeuo pipefail
out=$(realpath -e "${1:?usage: tests/release.sh OUT}")
cd "$(dirname "$0")/.."
. tools/lib.sh
. tools/docker.sh

if [ "${2:-}" != inside ]; then
  need_deb rpm:rpm
  need_conda kubernetes-helm 4.2.0 helm
  exec unshare --net --mount --pid --fork --kill-child --mount-proc tests/release.sh "$out" inside
fi
trap 'echo "error: line $LINENO: $BASH_COMMAND" >&2' ERR
docker_prepare
unset "${!DOCKER_@}"
checkout=$PWD
# In memory, and gone with the mount namespace.
work=/var/lib/release
install -d -m755 $work
cd $work

field() { sed -n "s/^$1: //p" "$out/RELEASE.txt"; }
version=$(field Version) commit=$(field Commit) architecture=$(field Architecture)

# expect WHAT EXPECTED FOUND
expect() {
  [[ -n $2 && $3 = "$2" ]] || die "$1: expected '$2', found '$3'"
  echo "ok: $1"
}

# expect_in WHAT PART TEXT
expect_in() {
  [[ -n $2 && $3 = *"$2"* ]] || die "$1: '$2' is not in '$3'"
  echo "ok: $1"
}

step "release: checksums"
(cd "$out" && sha256sum --check --strict SHA256SUMS)
expect "every file has one" "$(find "$out" -type f ! -name SHA256SUMS -printf '%P\n' | sort)" "$(awk '{print $2}' "$out/SHA256SUMS" | sort)"

step "release: tarball"
tarball=weft-$version-linux-$architecture
tar -xzf "$out/$tarball.tar.gz"
for file in LICENSE systemd/weft.service weft.d/00-defaults.hcl completions/weft.{bash,fish,zsh} man/weft.1; do
  [ -s "$tarball/$file" ] || die "the tarball lacks $file"
done
printed=$("$tarball/weft" version)
expect_in "weft prints its version" "weft v$version" "$printed"
expect_in "and its commit" "$commit" "$printed"
# An empty folder hides the checkout.
# shellcheck disable=SC2016  # for the inner shell
tried=$(unshare --mount sh -ec 'mount -t tmpfs none "$0"; exec "$@"' "$checkout" \
  setpriv --reuid=65534 --regid=65534 --clear-groups env -i PATH=/usr/bin:/bin timeout 300 "$tarball/try.sh" --once 2>&1) ||
  die "try.sh has failed: $tried"
expect_in "try.sh runs without root and without the checkout" "It works" "$tried"

step "release: packages"
expect "the deb's version" "$version-1" "$(dpkg-deb --field "$out"/*.deb Version)"
expect_in "it needs the stated glibc" "libc6 (>= $(field 'Oldest glibc'))" "$(dpkg-deb --field "$out"/*.deb Depends)"
digest=$(sha256sum "$tarball/weft" | cut -d' ' -f1)
expect_in "it has the tarball's program" "$digest" "$(dpkg-deb --fsys-tarfile "$out"/*.deb | tar -xO ./usr/bin/weft | sha256sum)"
query_rpm() { rpm --dbpath $work/rpm --query --queryformat "$1" --package "$out"/*.rpm; }
expect "the rpm's version" "$version" "$(query_rpm '%{VERSION}')"
expect_in "it has the tarball's program" "/usr/bin/weft $digest" "$(query_rpm '[%{FILENAMES} %{FILEDIGESTS}\n]')"

step "release: chart"
chart=$out/weft-chart-$version.tgz
for key in version appVersion; do
  expect "its $key" "$version" "$(helm show chart "$chart" | sed -n "s/^$key: //p")"
done
manifests=$(helm template weft "$chart" --namespace weft --include-crds --set "image=weft:$version")
expect_in "it renders with the image" "image: \"weft:$version\"" "$manifests"
expect_in "it has the CRDs" CustomResourceDefinition "$manifests"

step "release: image"
docker_start $work/docker.log
docker load --quiet --input "$out/weft-image-$version-$architecture.tar.gz"
run() { docker run --pull=never --network=none "$@"; }
expect "it has the same weft" "$printed" "$(run "weft:$version" version)"
expect_in "the sidecar runs" "weft v$version" "$(run "weft-sidecar:$version" --version)"
expect_in "nft runs" nftables "$(run --entrypoint=nft "weft:$version" --version)"
expect_in "the controller runs" Usage "$(run --entrypoint=/weft-kubernetes "weft:$version" --help)"
expect_in "the CNI plugin runs" supportedVersions "$(run --entrypoint=/weft-cni --env=CNI_COMMAND=VERSION "weft:$version")"
server=$(run --detach "weft:$version" agent -server -bootstrap-expect=1 -bind=127.0.0.1 -data-dir=/data)
wait_for 60 docker exec "$server" /weft kv put color red || die "the server takes no write: $(docker logs "$server" 2>&1)"
expect "a server stores a key in its volume" red "$(docker exec "$server" /weft kv get color)"
docker rm --force "$server" >/dev/null

mkdir out
tar -c out | docker import - no-programs >/dev/null
settings() {
  docker image inspect "$1" --format \
    '{{with .Config}}{{.User}} {{.Entrypoint}} {{.Cmd}} {{.Volumes}} {{.Env}} {{.WorkingDir}} {{.ExposedPorts}} {{.StopSignal}}{{end}}'
}
for target in "" sidecar; do
  image=weft${target:+-$target}:$version
  DOCKER_BUILDKIT=1 docker build --quiet --build-arg BUILT=no-programs --target="$target" -t reference "$checkout/deploy/image" >/dev/null
  expect "$image has the Dockerfile's settings" "$(settings reference)" "$(settings "$image")"
done
