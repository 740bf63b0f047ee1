# shellcheck shell=bash
# Verifies the statements of docs/src/reference/client-agents.md. pages.py runs this script.
# shellcheck source=/dev/null
source examples/guide/sample.sh three-servers
weft kv put color red
weft agent -node=web-1 -bind=127.0.0.11 -client=127.0.0.11 -data-dir=web-1 -retry-join=127.0.0.1 >web-1.log 2>&1 &
export WEFT_HTTP_ADDR=127.0.0.11:8500
sample_wait weft kv get color

weft services register -name=web -port=80
until curl -s http://127.0.0.1:8500/v1/catalog/service/web | grep '"Node":"web-1"'; do sleep 0.2; done
curl -sf "http://$WEFT_HTTP_ADDR/v1/health/service/web?cached"
weft views | grep 'service *web *current'

kill_server s1
test "$(weft kv get color)" = red
weft info | grep known_servers

weft leave
export WEFT_HTTP_ADDR=127.0.0.2:8500
while weft catalog nodes | grep web-1; do sleep 0.2; done
weft members -status=left | grep web-1
