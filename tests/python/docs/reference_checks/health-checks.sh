# shellcheck shell=bash
# Verifies the statements of docs/src/reference/health-checks.md. pages.py runs this script, and sets REPOSITORY.
weft agent -dev -node demo -enable-script-checks >weft.log 2>&1 &
until weft kv put color red >/dev/null 2>&1; do sleep 0.2; done
api=127.0.0.1:8500/v1
status_of_web() { curl -s "$api/agent/health/service/name/web?format=text"; }

# A check has the configured `status` until its first result.
echo '{"service": {"name": "web", "port": 8080, "check": {"ttl": "10m", "status": "passing"}}}' >web.json
weft services register web.json
[ "$(status_of_web)" = passing ]

# With enable_script_checks, the API accepts script checks. A check with a service id belongs to that service.
curl -sf -X PUT "$api/agent/check/register" \
  -d '{"ID": "disk", "Name": "Disk", "ServiceID": "web", "Interval": "1s", "Args": ["/bin/sh", "-c", "exit 1"]}'
until [ "$(status_of_web)" = warning ]; do sleep 0.2; done

# /v1/health/connect returns the proxy instead of the instance.
curl -sf -X PUT "$api/agent/service/register" \
  -d '{"Name": "web-proxy", "Kind": "connect-proxy", "Port": 21000, "Proxy": {"DestinationServiceName": "web"}}'
until curl -s "$api/health/connect/web" | jq -e 'map(.Service.Service) == ["web-proxy"]'; do sleep 0.1; done
