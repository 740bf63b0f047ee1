#!/bin/sh
# Removes everything that weft.yml has created on this host: weft's containers, their volumes with all data, and
# the packet filter rules. Labeled application containers keep running, with their ports open as under plain
# Docker. The script is idempotent, and also works after `docker compose down`.
#   sh remove.sh
#   WEFT_ENGINE=podman WEFT_IMAGE=localhost/weft sh remove.sh
# shellcheck disable=SC2086 # Lists of ids and names are split into words.
set -eu
engine=${WEFT_ENGINE:-docker}
compose=com.docker.compose

die() { echo "error: $*" >&2; exit 1; }
[ $# = 0 ] || die "usage: sh remove.sh, which removes weft and its data from this host"

# The Compose project may have any name, so containers are identified by their service name and their shared
# volume.
containers=
for service in agent proxy capture; do
  for id in $("$engine" ps -aq -f "label=$compose.service=$service"); do
    if "$engine" inspect -f '{{range .Mounts}}{{println .Destination}}{{end}}' "$id" | grep -qx /run/weft-capture; then
      containers="$containers $id"
      : "${WEFT_IMAGE:=$("$engine" inspect -f '{{.Config.Image}}' "$id")}"
    fi
  done
done
image=${WEFT_IMAGE:-weft}
"$engine" image inspect "$image" >/dev/null || die "nothing was removed: that needs access to $engine, and weft's image; name it in WEFT_IMAGE"

# Succeeds if the volume is an agent's data directory. Uses `cp` to check, because the image has no shell.
has_agent_data() {
  reader=$("$engine" create --network none -v "$1:/data:ro" "$image") || return
  status=0
  "$engine" cp "$reader:/data/node-id" - >/dev/null 2>&1 || status=1
  "$engine" rm "$reader" >/dev/null
  return $status
}

volumes=
for id in $containers; do
  volumes="$volumes $("$engine" inspect -f '{{range .Mounts}}{{if eq .Destination "/var/lib/weft" "/run/weft-capture"}}{{.Name}} {{end}}{{end}}' "$id")"
done
# Also find volumes by label, because `docker compose down` removes the containers and keeps the volumes.
for volume in $("$engine" volume ls -q -f "label=$compose.volume=capture"); do
  project=${volume%_capture}
  if "$engine" volume inspect "${project}_agent" "${project}_sockets" >/dev/null 2>&1 && has_agent_data "${project}_agent"; then
    volumes="$volumes ${project}_agent ${project}_sockets $volume"
  fi
done

# Stop the containers first, because a running capture helper would recreate the rules.
[ -z "$containers" ] || "$engine" stop $containers >/dev/null
# Unlike Docker, Podman does not create a missing source directory of a bind mount.
case $engine in *podman) mkdir -p /run/docker/netns /run/netns ;; esac
"$engine" run --rm --network host --userns host --user 0 --read-only --cap-drop ALL --cap-add SYS_ADMIN --cap-add NET_ADMIN \
  -v /var/run/docker/netns:/run/docker/netns:ro,rslave -v /run/netns:/run/netns:ro,rslave "$image" capture -release ||
  die "weft is stopped, but some of its rules are left; its data was kept"
[ -z "$containers" ] || "$engine" rm -v $containers >/dev/null
for volume in $(printf '%s\n' $volumes | sort -u); do
  "$engine" volume rm "$volume" >/dev/null
  echo "Removed the volume $volume."
done
echo "weft is removed from this host."
