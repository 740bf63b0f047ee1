# shellcheck shell=bash
# Runs Debian machines with systemd as PID 1, for testing packages. Each machine has its own namespaces, and all
# share a network that is isolated from the host. Needs root. Source this file after lib.sh.
#   machine_up s1 10.77.0.11     boots a machine; further arguments are options of systemd-nspawn
#   machine s1 COMMAND...        runs a command as root on a machine, given by name or address
#   machines_workstation         writes $MACHINES/workstation, which runs a command with `ssh` and `scp` for the machines
#   machines_down                stops all machines; call it from a trap
# The machines run Debian 12, or a minimal Debian 11 with MACHINES_SUITE=bullseye. MACHINES_REBOOT=yes allows
# reboots.
MACHINES=$(mktemp -d)
MACHINES_PREFIX=wpk$$   # prefix for the names of network namespaces and cgroups

# Builds the root file system from this machine's apt mirror, and caches it in $MACHINES_TAR, outside the
# repository.
machines_prepare() {
  local packages="systemd-sysv systemd-resolved dbus iproute2 procps curl bind9-dnsutils python3 dnsmasq unbound dns-root-data cloud-init nginx-light redis-server"
  local cache=${XDG_CACHE_HOME:-$HOME/.cache}/weft-machines
  local suite=${MACHINES_SUITE:-bookworm} options=(--variant=minbase) tar new=$MACHINES/new mirror
  if [ "$suite" = bullseye ]; then
    # Install few packages, and keep /bin separate from /usr/bin as on an upgraded host. This exposes undeclared
    # dependencies and wrong paths.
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
    : >"$new/etc/machine-id"   # each machine generates its own ID, and systemd-nspawn sets its hostname
    if [ "$suite" != bullseye ]; then
      # Disable these daemons, because tests start the ones that they need.
      systemctl --root="$new" --quiet disable dnsmasq unbound nginx redis-server
      touch "$new/etc/cloud/cloud-init.disabled"
    fi
    mkdir -p "$cache"
    tar -C "$new" -cf "$tar.part" . && mv "$tar.part" "$tar"
    rm -rf "$new"
  fi
}

# Unpacks the root file system that all machines share into $MACHINES/debian.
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
  ip -n "$MACHINES_PREFIX" link set dev "$name" master bridge up
  ip -n "$netns" address add "$address/24" dev eth0
  ip -n "$netns" link set eth0 up
  ip -n "$netns" link set lo up
  local options=(--quiet --register=no --keep-unit --machine="$name" --network-namespace-path="/run/netns/$netns" --boot --console=pipe "${@:3}")
  # Each machine writes to an in-memory overlay on top of the shared root file system.
  if [ -n "${MACHINES_REBOOT:-}" ]; then
    machine_boot_repeatedly "$name" "${options[@]}" </dev/null >"$MACHINES/$name.log" 2>&1 &
    echo $! >"$MACHINES/$name.supervisor"
  else
    systemd-nspawn --directory="$MACHINES/debian" --volatile=overlay "${options[@]}" </dev/null >"$MACHINES/$name.log" 2>&1 &
    echo $! >"$MACHINES/$name.pid"
  fi
  ln -s "$name.pid" "$MACHINES/$address.pid"
  # Accept "degraded", because some Debian units that the tests do not need fail in a container.
  wait_for 60 eval "machine $name systemctl is-system-running | grep -qE 'running|degraded'" ||
    die "$name does not boot: $(tail -5 "$MACHINES/$name.log")"
}

# machine_boot_repeatedly NAME OPTION... runs systemd-nspawn again after each reboot, with the same files.
machine_boot_repeatedly() {
  local disk=$MACHINES/$1.disk cgroup status=133
  # Use a separate cgroup, because machines that share one would stop each other's services at shutdown.
  for cgroup in $(machines_cgroups); do
    mkdir -p "$cgroup/$1"
    echo $BASHPID >"$cgroup/$1/cgroup.procs"
  done
  mkdir "$disk"
  mount -t tmpfs -o mode=755 tmpfs "$disk"
  mkdir -m 755 "$disk"/{upper,work,root}
  mount -t overlay -o "lowerdir=$MACHINES/debian,upperdir=$disk/upper,workdir=$disk/work" overlay "$disk/root"
  # systemd-nspawn reports a reboot with this exit code.
  while [ $status = 133 ]; do
    systemd-nspawn --directory="$disk/root" "${@:2}" &
    echo $! >"$MACHINES/$1.pid"
    wait $! && status=0 || status=$?
    rm "$MACHINES/$1.pid"
  done
}

# Prints the parent cgroups of the machines. They are under this shell's cgroup, in each hierarchy that systemd
# uses.
machines_cgroups() {
  local mount
  for mount in $(findmnt -nfo TARGET -t cgroup2); do
    echo "$mount$(sed -n 's/^0:://p' /proc/$$/cgroup)/$MACHINES_PREFIX"
  done
  for mount in $(findmnt -nfo TARGET -t cgroup -O name=systemd); do
    echo "$mount$(sed -n 's/^[0-9]*:name=systemd://p' /proc/$$/cgroup)/$MACHINES_PREFIX"
  done
}

# machines_workstation ADDRESS [FOLDER] writes the script $MACHINES/workstation. That script runs a command at
# ADDRESS in the machines' network, with FOLDER and substitutes for `ssh` and `scp` on its PATH.
machines_workstation() {
  ip -n "$MACHINES_PREFIX" address add "$1/24" dev bridge
  ip -n "$MACHINES_PREFIX" link set lo up
  mkdir -p "$MACHINES/bin"
  machines_script bin/ssh <<'END'
while [[ $1 = -* ]]; do
  [[ $1 != -[oi] ]] || shift
  shift
done
address=${1#root@}; shift
machine "$address" bash -c "${*:-exec bash -l}"
END
  machines_script bin/scp <<'END'
while [[ $1 = -* ]]; do shift; done
sources=("${@:1:$#-1}") target=${!#}
if [[ $target = *:* ]]; then
  address=${target%%:*} path=${target#*:} members=()
  for source in "${sources[@]}"; do members+=(-C "$(realpath "$(dirname "$source")")" "$(basename "$source")"); done
  tar -c "${members[@]}" | machine "${address#root@}" bash -ec \
    'copy=$(mktemp -d); tar --no-same-owner -xC "$copy"; shopt -s dotglob; cp -r "$copy"/* "$0"; rm -r "$copy"' "${path:-.}"
else
  address=${1%%:*} path=${1#*:} copy=$(mktemp -d -p "$MACHINES")
  machine "${address#root@}" tar -cC "$(dirname "$path")" "$(basename "$path")" | tar -xC "$copy"
  cp -r "$copy/$(basename "$path")" "$target"
fi
END
  machines_script workstation <<END
export PATH=\$MACHINES/bin:$(printf %q "${2:+$2:}")\$PATH
unset \$(compgen -e | grep -iE '^(WEFT_HTTP|CONSUL_|(https?|all)_proxy\$)')
exec nsenter --net=/run/netns/$MACHINES_PREFIX "\$@"
END
}

# machines_script PATH writes standard input to a script below $MACHINES that can call `machine`.
machines_script() {
  { printf '#!/usr/bin/env bash\nset -eo pipefail\nMACHINES=%q\n' "$MACHINES"; declare -f machine; cat; } >"$MACHINES/$1"
  chmod +x "$MACHINES/$1"
}

machine() {
  local name=$1 init; shift
  init=$(pgrep -P "$(cat "$MACHINES/$name.pid")") || { echo "$name is not up" >&2; return 1; }
  # A shell forks the command, because nsenter stops itself when its child is stopped. At shutdown, systemd stops and
  # continues the processes inside the machine. nsenter would stay stopped, and its zombie child would block the reboot.
  # `exit` prevents the shell from running the command without a fork, which would leave it in the host's PID namespace.
  # shellcheck disable=SC2016  # for the inner shell
  nsenter --target "$init" --mount --uts --ipc --net --pid --wdns=/root --no-fork /bin/sh -c '"$@"; exit' sh \
    env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C.UTF-8 "$@"
}

machines_down() {
  local file netns
  [ -z "${MACHINES_REBOOT:-}" ] || machines_stop_rebooting
  for file in "$MACHINES"/*.pid; do
    [[ -e $file && ! -L $file ]] || continue
    # Killing the machine's PID 1 kills all its other processes.
    pkill -KILL -P "$(cat "$file")" || true
    wait "$(cat "$file")" 2>/dev/null || true
  done
  for netns in /run/netns/"$MACHINES_PREFIX"*; do
    [ ! -e "$netns" ] || ip netns delete "$(basename "$netns")"
  done
  rm -rf "$MACHINES"
}

# Stops the machines that machine_boot_repeatedly runs, even during a reboot, and removes their disks and cgroups.
machines_stop_rebooting() {
  local file cgroup
  for file in "$MACHINES"/*.supervisor; do
    [ -e "$file" ] || continue
    while kill -0 "$(cat "$file")"; do
      pkill -KILL -P "$(cat "${file%.*}.pid")" || true
      sleep 0.1
    done 2>/dev/null
    umount --recursive --lazy "${file%.*}.disk" || true
  done
  for cgroup in $(machines_cgroups); do
    [ ! -d "$cgroup" ] || find "$cgroup" -depth -type d -delete || true
  done
}
