#!/usr/bin/env bash
# Unpacks Docker from Debian testing and Compose 5 into the tool cache, and prints the folder with their programs.
# tools/docker.sh uses them if DOCKER_BIN is set to that folder. Remove its parent folder to get newer versions.
#
# The packages come from this machine's apt mirror, and are not installed. runc and docker-init still come from
# the installed package docker.io, because the runc of Debian testing needs a newer C library.
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh

DOCKER=$TOOLS_DIR/docker
COMPOSE_VERSION=5

# download PACKAGE... downloads packages into $work. apt uses private sources and lists, and verifies signatures
# as usual.
download() {
  local mirror
  mkdir -p "$work"/{parts,lists/partial}
  # shellcheck disable=SC2016  # a field of apt
  for mirror in $(apt-get indextargets --no-release-info --format '$(REPO_URI)' "Release: $(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)" | sort -u); do
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages] $mirror testing main"
  done >"$work/sources.list"
  local apt=(apt-get -qq -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts="$work/parts"
    -o Dir::State::Lists="$work/lists" -o Dir::State::status=/dev/null -o Dir::Cache="$work" -o APT::Sandbox::User=root)
  # Ignore a failed update, because third-party sources have no suite `testing`. Only a failed download is an
  # error.
  "${apt[@]}" update || true
  (cd "$work" && "${apt[@]}" download "$@") || die "this machine's apt mirror does not have these packages of Debian testing: $*"
}

unpack() {
  local package program new=$work/docker
  echo "unpacking the Docker of Debian testing once into $DOCKER"
  download docker.io docker-cli docker-buildx containerd
  for package in "$work"/*.deb; do dpkg-deb -x "$package" "$work/files"; done
  mkdir -p "$new"/{bin,client/cli-plugins}
  for program in docker dockerd docker-proxy docker-buildx containerd containerd-shim-runc-v2; do
    find "$work/files/usr" -type f -executable -name "$program" -exec mv -t "$new/bin" {} +
    "$new/bin/$program" --help >/dev/null 2>"$work/errors" || die "$program of Debian testing does not run here: $(head -n 1 "$work/errors")"
  done
  mv "$new/bin/docker" "$new/client"
  mv "$new/bin/docker-buildx" "$new/client/cli-plugins"
  for program in "$new"/{bin,client/cli-plugins}/docker-compose; do
    ln -s "$TOOLS_DIR/conda/docker-compose-$COMPOSE_VERSION/bin/docker-compose" "$program"
  done
  cat >"$new/bin/docker" <<'END'
#!/bin/sh
# The client finds plugins only in its configuration folder and in the system's folders. Each test has a /run of its own.
client=$(realpath "${0%/*}/../client")
DOCKER_CONFIG=$client BUILDX_CONFIG=/run/docker-buildx exec "$client/docker" "$@"
END
  chmod +x "$new/bin/docker"
  mv -T "$new" "$DOCKER"
}

[ $# = 0 ] || usage
# Do not put Compose 5 on PATH, where it would replace Compose 1 in the other stages.
need_conda docker-compose $COMPOSE_VERSION >&2
if [ ! -d "$DOCKER" ]; then
  work=$(mktemp -d -p "$TOOLS_DIR")
  trap 'rm -rf "$work"' EXIT
  unpack >&2
fi
echo "$DOCKER/bin"
