#!/usr/bin/env bash
# Checks the alerts, dashboards and scrape configuration of deploy/: by their own linters, then against the demo's shop,
# which runs here without docker (tests/python/observability.py).
#   tests/observability.sh WEFT WEFT-DEMO
# Needs docker-compose, dig, python3-yaml, ip and unshare, and Prometheus (tools/setup-peers.sh observability, or PROMETHEUS=folder).
set -euo pipefail
cd "$(dirname "$0")/.."
[ $# = 2 ] && [ -x "$1" ] && [ -x "$2" ] || { echo "usage: tests/observability.sh WEFT WEFT-DEMO" >&2; exit 2; }
weft=$(realpath "$1") demo=$(realpath "$2")
PATH=/usr/bin:${PROMETHEUS:-${PEERS:-$HOME/.cache/weft-peers}/prometheus/usr/bin}:$PATH

promtool check config deploy/prometheus/prometheus.yml >/dev/null   # and the rules that it names
(cd deploy/prometheus && promtool test rules weft.rules.test.yml >/dev/null)
deploy/grafana/dashboards.py --check
docker-compose --profile observability config -q
python3 tests/python/docs/links.py docs/src
echo "ok    promtool, docker-compose, generated dashboards"

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
isolated=(unshare --net --mount --pid --fork --kill-child --mount-proc)
[ "$(id -u)" = 0 ] || isolated+=(--user --map-root-user)
"${isolated[@]}" python3 -B tests/python/observability.py "$weft" "$demo" "$folder"
