# shellcheck shell=bash
# Functions that run a private Docker daemon for a test. Source this file as root, in network, mount and PID
# namespaces that end with the test.

# Prefer the Docker client that was packaged with the daemon, because newer clients need a plugin to build images.
# DOCKER_BIN selects a folder with another client and daemon, such as the folder that setup-docker.sh prints.
PATH=${DOCKER_BIN:+$DOCKER_BIN:}/usr/bin:$PATH:/usr/sbin:/sbin
DOCKER_TOOLS=$(dirname "$(realpath "${BASH_SOURCE[0]}")")

# docker_prepare mounts a private /run and /var/lib, so that Docker can use its default paths.
docker_prepare() {
  ip link set lo up
  # An earlier `ip netns` may have left this mount. Docker sees it even under the new /run, and rejects it unless
  # it is shared.
  ! mountpoint -q /run/netns || mount --make-shared /run/netns
  mount -t tmpfs none /run
  mount -t tmpfs none /var/lib
  # Make /run shared, as systemd does, so that the namespaces of new containers are visible in the capture
  # helper's container.
  mount --make-rshared /run
}

# docker_start LOG
docker_start() {
  dockerd >>"$1" 2>&1 &
  for _ in {1..600}; do
    ! docker version >/dev/null 2>&1 || return 0
    sleep 0.1
  done
  echo "dockerd does not answer: $(tail -n 5 "$1")" >&2
  return 1
}

# docker_second_host HOME starts a second daemon in namespaces of its own, as the host `host-2` at 192.0.2.2 with the
# images of this host. This host gets the address 192.0.2.1. HOME/bin/ssh substitutes for `ssh host-2 COMMAND`.
docker_second_host() {
  local pid
  mkdir -p "$1/bin"
  ip link add lan type veth peer name lan2
  ip address add 192.0.2.1/24 dev lan
  ip link set lan up
  ip route add default via 192.0.2.2
  # Docker also sees the mounts that its own /run hides, and rejects them unless they are shared.
  # shellcheck disable=SC2016 # The inner shell expands its arguments.
  unshare --net --mount --uts --pid --fork --mount-proc --kill-child bash -ec '. "$0/docker.sh"
    mount --make-rshared /; docker_prepare; hostname host-2; touch "$1/prepared"
    until ip address add 192.0.2.2/24 dev lan2; do sleep 0.1; done
    ip link set lan2 up; ip route add default via 192.0.2.1
    dockerd & wait' "$DOCKER_TOOLS" "$1" >"$1/docker.log" 2>&1 &
  pid=$!
  until [ -e "$1/prepared" ]; do kill -0 $pid || return; sleep 0.1; done
  ip link set lan2 netns $pid
  cat >"$1/bin/ssh" <<END
#!/bin/sh
[ "\$1" = host-2 ] || { echo "ssh: unknown host \$1" >&2; exit 255; }
shift
exec nsenter -t $pid --net --mount --uts --pid=/proc/$pid/ns/pid_for_children env HOME="$1" sh -c "cd; \$*"
END
  chmod +x "$1/bin/ssh"
  PATH=$1/bin:$PATH
  until ssh host-2 docker version >/dev/null 2>&1; do kill -0 $pid || return; sleep 0.1; done
  docker save weft python nginx redis | ssh host-2 docker load >/dev/null
}

# docker_weft_image BUILD-FOLDER builds the image `weft` from prebuilt binaries. Nothing is pulled.
docker_weft_image() {
  local files
  files=$(mktemp -d -p /var/lib)
  "$DOCKER_TOOLS/../deploy/image/collect.sh" "$1" "$files/out"
  tar -C "$files" -c . | docker import - weft-built >/dev/null
  rm -rf "$files"
  DOCKER_BUILDKIT=1 docker build --quiet --build-arg BUILT=weft-built -f "$DOCKER_TOOLS/../deploy/image/Dockerfile" -t weft "$DOCKER_TOOLS/../deploy/image" >/dev/null
}

# docker_compiler_image BUILD-FOLDER creates a stub of the image that compiles weft. Its fake cargo checks that
# the manifests of all crates are present, and then links the prebuilt binaries into target/dist.
docker_compiler_image() {
  local files
  files=$(mktemp -d -p /var/lib)
  docker_copy_programs "$files" /bin/sh /bin/bash /usr/sbin/nft /usr/bin/{env,install,strip,ldd,grep,realpath,mkdir,ln,chown,true}
  cp --parents -L /etc/protocols /etc/ssl/certs/ca-certificates.crt "$files"
  docker_copy_programs "$files" "$(realpath "$1")"/weft{,-demo,-kubernetes,-cni}
  mv "$files$(realpath "$1")"/weft{,-demo,-kubernetes,-cni} "$files"
  ln -s true "$files/usr/bin/apt-get"
  cat >"$files/usr/bin/cargo" <<'END'
#!/bin/sh -e
for crate in $(grep -zo 'members = [^]]*' Cargo.toml | grep -ao '[a-z/-]\+"' | grep -o '[a-z/-]*') .; do grep -q package "$crate/Cargo.toml"; done
mkdir -p target/dist && ln -sf /weft /weft-* target/dist
END
  chmod 755 "$files" "$files/usr/bin/cargo"
  tar -C "$files" -c . | docker import -c 'ENV PATH=/usr/bin:/bin' - "$(grep -om1 'rust:[^ ]*' "$DOCKER_TOOLS/../deploy/image/Dockerfile")" >/dev/null
  rm -rf "$files"
}

# docker_copy_programs FOLDER PROGRAM... copies programs and their shared libraries into FOLDER.
docker_copy_programs() {
  local program library
  for program in "${@:2}"; do
    install -D "$program" "$1$program"
    for library in $(ldd "$program" 2>/dev/null | grep -o '/[^ ]*' || true); do install -D "$library" "$1$library"; done
  done
}

# docker_application_images builds the images `nginx`, `redis` and `python` from Debian's binaries. They have the
# ports, commands and stop signals of the public images.
docker_application_images() {
  local files
  files=$(mktemp -d -p /var/lib)
  mkdir -p "$files"/{data,run,var/lib/nginx,var/log/nginx,etc/nginx/conf.d} && install -d -m1777 "$files/tmp"
  docker_copy_programs "$files" /usr/sbin/nginx /usr/bin/{redis-server,redis-cli,python3,curl} /bin/sh
  tar -c --exclude=test --exclude='config-*' /usr/lib/python3.*/ 2>/dev/null | tar -x -C "$files"
  printf 'root:x:0:0::/:\nnobody:x:65534:65534::/:\n' >"$files/etc/passwd"
  echo nogroup:x:65534: >"$files/etc/group"
  echo 'daemon off; events {} http { access_log off; include /etc/nginx/conf.d/*.conf; }' >"$files/etc/nginx/nginx.conf"
  chmod 755 "$files"
  tar -C "$files" -c . | docker import -c 'ENV PATH=/usr/sbin:/usr/bin:/bin' - python >/dev/null
  rm -rf "$files"
  printf 'FROM python\nEXPOSE 80\nSTOPSIGNAL SIGQUIT\nCMD ["nginx"]' | DOCKER_BUILDKIT=1 docker build --quiet -t nginx - >/dev/null
  printf 'FROM python\nEXPOSE 6379\nWORKDIR /data\nCMD ["redis-server", "--protected-mode", "no"]' | DOCKER_BUILDKIT=1 docker build --quiet -t redis - >/dev/null
}
