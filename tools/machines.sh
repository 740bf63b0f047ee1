# shellcheck shell=bash
# Machines to try packages on: Debian with systemd as its first process, each in namespaces of its own, all on one network
# that the host does not see. Needs root. Sourced after lib.sh:
#   machine_up s1 10.77.0.11     boots one; further arguments are options of systemd-nspawn
#   machine s1 COMMAND...        runs a command on it, as root; its address does for its name
#   machines_down                ends them all; for a trap
# They run Debian 12. With MACHINES_SUITE=bullseye they run a minimal Debian 11.
MACHINES=$(mktemp -d)
MACHINES_PREFIX=wpk$$   # of network namespaces, and nothing else on the host

# The root is made once, from the mirror that this machine uses itself, and kept as a tar outside the tree: $MACHINES_TAR.
machines_prepare() {
  local packages="systemd-sysv systemd-resolved dbus iproute2 procps curl bind9-dnsutils python3 dnsmasq unbound dns-root-data cloud-init nginx-light redis-server"
  local cache=${XDG_CACHE_HOME:-$HOME/.cache}/weft-machines
  local suite=${MACHINES_SUITE:-bookworm} options=(--variant=minbase) tar new=$MACHINES/new mirror
  if [ "$suite" = bullseye ]; then
    # Few packages, and /bin separate from /usr/bin as on an upgraded host: this exposes undeclared dependencies and wrong paths.
    packages="systemd-sysv nftables" options+=(--no-merged-usr)
  fi
  tar=$cache/$suite-$(sha256sum <<<"$packages" | head -c 12).tar
  MACHINES_TAR=$tar
  need_deb ip:iproute2 systemd-nspawn:systemd-container nsenter:util-linux pgrep:procps
  if ! [ -e "$tar" ]; then
    need_deb debootstrap:debootstrap
    apt-get update -qq
    # shellcheck disable=SC2016  # apt expands the field
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Label: Debian' | head -1)
    [ -n "$mirror" ] || die "apt on this machine knows no mirror of Debian: add one to its sources"
    echo "making a root of Debian $suite once, from $mirror"
    # shellcheck disable=SC2086  # one argument for each package
    {
      debootstrap "${options[@]}" "$suite" "$new" "$mirror" &&
        DEBIAN_FRONTEND=noninteractive chroot "$new" apt-get install -y --no-install-recommends $packages
    } >"$MACHINES/new.log" 2>&1 || die "no root: $(tail "$MACHINES/new.log")"
    rm -rf "$new"/var/cache/apt/archives/*.deb "$new"/var/lib/apt/lists/* "$new/etc/hostname"
    : >"$new/etc/machine-id"   # each makes its own, and is named by systemd-nspawn
    if [ "$suite" != bullseye ]; then
      # What a test needs of these it starts itself.
      systemctl --root="$new" --quiet disable dnsmasq unbound nginx redis-server
      touch "$new/etc/cloud/cloud-init.disabled"
    fi
    mkdir -p "$cache"
    tar -C "$new" -cf "$tar.part" . && mv "$tar.part" "$tar"
    rm -rf "$new"
  fi
}

# Unpacks the root that all machines share, $MACHINES/debian.
machines_root() {
  ! [ -d "$MACHINES/debian" ] || return 0
  machines_prepare
  mkdir "$MACHINES/debian"
  tar -C "$MACHINES/debian" -xf "$MACHINES_TAR"
}

machine_up() {
  local name=$1 address=$2 netns=$MACHINES_PREFIX-$1
  machines_root
  if ! [ -e "/run/netns/$MACHINES_PREFIX" ]; then
    ip netns add "$MACHINES_PREFIX"
    ip -n "$MACHINES_PREFIX" link add bridge type bridge
    ip -n "$MACHINES_PREFIX" link set bridge up
  fi
  ip netns add "$netns"
  ip -n "$netns" link add eth0 type veth peer name "$name" netns "$MACHINES_PREFIX"
  ip -n "$MACHINES_PREFIX" link set "$name" master bridge up
  ip -n "$netns" address add "$address/24" dev eth0
  ip -n "$netns" link set eth0 up
  ip -n "$netns" link set lo up
  # What it writes lies in memory, over the one root.
  systemd-nspawn --quiet --register=no --keep-unit --directory="$MACHINES/debian" --volatile=overlay --machine="$name" \
    --network-namespace-path="/run/netns/$netns" --boot --console=pipe "${@:3}" </dev/null >"$MACHINES/$name.log" 2>&1 &
  echo $! >"$MACHINES/$name.pid"
  ln -s "$name.pid" "$MACHINES/$address.pid"
  # "degraded": some unit of Debian's that has no use here failed.
  wait_for 60 eval "machine $name systemctl is-system-running | grep -qE 'running|degraded'" ||
    die "$name does not boot: $(tail -5 "$MACHINES/$name.log")"
}

machine() {
  local name=$1 init; shift
  init=$(pgrep -P "$(cat "$MACHINES/$name.pid")") || { echo "$name is not up" >&2; return 1; }
  nsenter --target "$init" --mount --uts --ipc --net --pid --wdns=/root \
    env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C.UTF-8 "$@"
}

machines_down() {
  local file netns
  for file in "$MACHINES"/*.pid; do
    [[ -e $file && ! -L $file ]] || continue
    # The first process takes all others of its machine with it.
    pkill -KILL -P "$(cat "$file")" || true
    wait "$(cat "$file")" 2>/dev/null || true
  done
  for netns in /run/netns/"$MACHINES_PREFIX"*; do
    [ ! -e "$netns" ] || ip netns delete "$(basename "$netns")"
  done
  rm -rf "$MACHINES"
}
