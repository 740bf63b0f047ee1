# shellcheck shell=bash
# A Docker daemon of a test's own. Sourced in network, mount and process namespaces that end with the test; needs root.

# The client that came with the daemon: a newer one wants plugins to build with.
# DOCKER_BIN names a folder with another version of both, such as that of setup-docker.sh.
PATH=${DOCKER_BIN:+$DOCKER_BIN:}/usr/bin:$PATH:/usr/sbin:/sbin
DOCKER_TOOLS=$(dirname "$(realpath "${BASH_SOURCE[0]}")")

# docker_prepare gives this mount namespace a /run and a /var/lib of its own, so that Docker has its usual paths.
docker_prepare() {
  ip link set lo up
  # An earlier `ip netns` leaves this mount. Docker finds it even below the new /run, and refuses it while it is private.
  ! mountpoint -q /run/netns || mount --make-shared /run/netns
  mount -t tmpfs none /run
  mount -t tmpfs none /var/lib
  # As under systemd: the namespaces of new containers appear in the helper's container.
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

# docker_weft_image BUILD-FOLDER builds the image `weft` from programs that are built already. Nothing is pulled.
docker_weft_image() {
  local files
  files=$(mktemp -d -p /var/lib)
  "$DOCKER_TOOLS/../deploy/image/collect.sh" "$1" "$files/out"
  tar -C "$files" -c . | docker import - weft-built >/dev/null
  rm -rf "$files"
  DOCKER_BUILDKIT=1 docker build --quiet --build-arg BUILT=weft-built -f "$DOCKER_TOOLS/../deploy/image/Dockerfile" -t weft "$DOCKER_TOOLS/../deploy/image" >/dev/null
}

# docker_compiler_image BUILD-FOLDER makes a stand-in for the image that compiles weft. Its cargo checks that the sources of all crates
# are there, and then copies the programs that are built already.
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
for crate in $(grep -zo 'members = [^]]*' Cargo.toml | grep -ao '[a-z/]\+"' | grep -o '[a-z/]*') .; do grep -q package "$crate/Cargo.toml"; done
mkdir -p target/dist && ln -sf /weft /weft-* target/dist
END
  chmod 755 "$files" "$files/usr/bin/cargo"
  tar -C "$files" -c . | docker import -c 'ENV PATH=/usr/bin:/bin' - "$(grep -om1 'rust:[^ ]*' "$DOCKER_TOOLS/../deploy/image/Dockerfile")" >/dev/null
  rm -rf "$files"
}

# docker_copy_programs FOLDER PROGRAM... with their libraries.
docker_copy_programs() {
  local program library
  for program in "${@:2}"; do
    install -D "$program" "$1$program"
    for library in $(ldd "$program" 2>/dev/null | grep -o '/[^ ]*' || true); do install -D "$library" "$1$library"; done
  done
}

# docker_application_images makes `nginx`, `redis` and `python` from Debian's programs, with the ports, commands and stop signals of
# the public images.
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
