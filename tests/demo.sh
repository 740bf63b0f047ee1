#!/usr/bin/env bash
# Tests the demo as users run it: builds the image, starts docker-compose.yml, and runs the scenarios of demo.sh.
#   tests/demo.sh BUILD-FOLDER            BUILD-FOLDER contains weft and weft-demo
#   tests/demo.sh BUILD-FOLDER journey    runs only the scenario `deny`
# No image is pulled: a stub of the compiler image copies the binaries from BUILD-FOLDER.
# The test uses a private Docker daemon and network, so it leaves nothing behind and does not conflict with a
# running demo. Needs root.
set -Eeuo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh
. tools/docker.sh

SCOPE=${2:-all}
[[ $# -ge 1 && $SCOPE =~ ^(all|journey)$ ]] || die "usage: tests/demo.sh BUILD-FOLDER [journey]"
if [ "${3:-}" != inside ]; then
  exec unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$1" "$SCOPE" inside
fi
docker_prepare

BUILT=$(realpath "$1")
IMAGE_REST_MAX_MIB=8   # limit for the image without weft's binaries, whose size depends on the build
MEMORY_MAX_MIB=600
place=$(mktemp -d)

ended() {
  local status=$?
  trap - EXIT
  if [ $status != 0 ]; then
    docker-compose ps || true
    docker-compose logs --no-color --tail=20 || true
  fi
  docker-compose --profile peers down -v --timeout 2 >/dev/null 2>&1 || true
  [ $status = 0 ] || tail -n 20 "$place/log"
  rm -rf "$place"
  exit $status
}
trap ended EXIT
trap 'echo "error: line $LINENO: $BASH_COMMAND" >&2' ERR

image() {
  docker_compiler_image "$BUILT"
  sh -ec "$(grep -m1 '^docker build ' README.md)" >"$place/build.log" 2>&1 || die "the README's command fails: $(tail "$place/build.log")"
  local mib=$(($(docker image inspect -f '{{.Size}}' weft) >> 20))
  local programs
  programs=$(docker export "$(docker create weft)" | tar -tv weft weft-demo weft-kubernetes weft-cni | awk '{ sum += $3 } END { print int(sum / 1048576) }')
  echo "the image has $mib MiB, its programs $programs"
  [ "$mib" -le $((programs + IMAGE_REST_MAX_MIB)) ] || die "besides its programs, the image may have $IMAGE_REST_MAX_MIB MiB"
}

# Prints the total memory usage of all containers in MiB. Docker prints lines such as `12.5MiB / 23GiB`.
memory_mib() {
  docker stats --no-stream --format '{{.MemUsage}}' |
    awk '{ mib = $1 + 0 } $1 ~ /GiB/ { mib *= 1024 } $1 ~ /KiB/ { mib /= 1024 } $1 ~ /[0-9]B/ { mib = 0 } { sum += mib } END { print int(sum) }'
}

docker_start "$place/log"
docker-compose config --quiet
step "demo: the image"
image

step "demo: docker-compose up"
began=$SECONDS
docker-compose --no-ansi up -d >/dev/null 2>&1 || docker-compose up -d
welcome=$(docker-compose ps -aq welcome)
[ "$(timeout 180 docker wait "$welcome")" = 0 ] || die "the shop did not open: $(docker logs "$welcome" 2>&1)"
echo "every service answers through the mesh after $((SECONDS - began)) s"
docker logs "$welcome"
if [ "$SCOPE" = all ] && docker-compose logs --no-color | grep -E 'WARN|ERROR'; then die "the demo starts with warnings"; fi
mib=$(memory_mib)
echo "all containers together take $mib MiB"
[ "$mib" -le $MEMORY_MAX_MIB ] || die "that is more than $MEMORY_MAX_MIB"

step "demo: what the guide shows"
for verb in check edges; do
  docker-compose exec -T agent /weft $verb || die "weft $verb"
done
dig @127.0.0.1 -p 8600 +short payments.service.consul | grep -q 172.31.177 || die "payments has no address"

step "demo: what can be tried"
if [ "$SCOPE" = journey ]; then
  ./demo.sh deny
  exit
fi
./demo.sh all

step "demo: a second cluster"
began=$SECONDS
docker-compose --profile peers up -d >/dev/null 2>&1 || docker-compose --profile peers up -d
peering=$(docker-compose --profile peers ps -aq peering)
[ "$(timeout 120 docker wait "$peering")" = 0 ] || die "the clusters are not peered: $(docker logs "$peering" 2>&1)"
./demo.sh lose-home
echo "the second cluster took $((SECONDS - began)) s"
