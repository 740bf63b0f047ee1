#!/usr/bin/env bash
# Runs the comparison with Consul in a network namespace that has only loopback. The test cases register addresses
# of other machines, and neither agent may reach those addresses.
#   tests/differential/run.sh WEFT-DIFFERENTIAL [ARGUMENT...]
set -euo pipefail
[ $# -ge 1 ] || { echo "usage: tests/differential/run.sh WEFT-DIFFERENTIAL [ARGUMENT...]" >&2; exit 2; }
PATH=$PATH:/usr/sbin:/sbin
user=()
[ "$(id -u)" = 0 ] || user=(--user --map-root-user)
exec unshare "${user[@]}" --net sh -ec 'ip link set lo up; exec "$@"' sh "$@"
