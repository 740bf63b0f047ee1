#!/usr/bin/env bash
# Installs weft on a machine and joins it to the cluster. Run it again with a newer package to upgrade the machine.
#   ./install.sh 10.0.0.11 weft.deb cluster/s1   a server, with its folder from `weft init`
#   ./install.sh 10.0.0.21 weft.deb vm1.token    a client agent, with a token from `weft join-token create`; `-` reads it from standard input
# The machine needs Debian or Ubuntu, and must be reachable with `ssh root@ADDRESS`.
set -euo pipefail
[ $# = 3 ] && [ -f "$2" ] && { [ -e "$3" ] || [ "$3" = - ]; } || { sed -n '2,5s/^# //p' "$0" >&2; exit 2; }
address=$1 package=$2 settings=$3

if ! [ -d "$settings" ]; then
  token=$(cat "$settings")
  [ -n "$token" ] || { echo "the join token is empty; $address was not changed" >&2; exit 1; }
fi

on() { ssh "root@$address" "$@"; }

# On a new machine, cloud-init or unattended upgrades may hold the lock of dpkg.
on 'cat >/var/tmp/weft.deb && DEBIAN_FRONTEND=noninteractive apt-get install -qq -y -o DPkg::Lock::Timeout=600 /var/tmp/weft.deb >/dev/null' <"$package"
if [ -d "$settings" ]; then
  tar -C "$settings" -c . | on 'copy=$(mktemp -d); trap "rm -rf $copy" EXIT; tar --no-same-owner --no-overwrite-dir -xC $copy && weft setup $copy'
else
  on weft setup -join-token-file=- <<<"$token"
fi
