# shellcheck shell=bash
# Verifies statements of proxy.md, other-proxies.md, gateways.md and egress.md in docs/src/reference. pages.py runs this script.
# shellcheck source=/dev/null
source examples/guide/sample.sh web-db

weft proxy config web | grep '"Address"'
[ "$(curl -s 127.0.0.1:8500/v1/discovery-chain/web | jq -r .Chain.StartNode)" = resolver:web.default.default.dc1 ]
[ "$(weft run -service job -upstream db:5001 -- printenv WEFT_UPSTREAM_DB_ADDR WEFT_UPSTREAM_DB_PORT)" = $'127.0.0.1:5001\n5001' ]

weft config write - <<'END'
api_gateway "edge" { Listeners = [{ Name = "web", Port = 8081, Protocol = "http" }] }
terminating_gateway "out" { Services = [{ Name = "bank" }] }
END
weft connect envoy -gateway=api -register -service edge -address 127.0.0.1:8081 >edge.log 2>&1 &
weft connect envoy -gateway=terminating -register -service out -address 127.0.0.1:8443 >out.log 2>&1 &
sample_wait grep 'edge listens at 127.0.0.1:8081' edge.log
sample_wait grep 'out listens at 127.0.0.1:8443' out.log
stop_sample
