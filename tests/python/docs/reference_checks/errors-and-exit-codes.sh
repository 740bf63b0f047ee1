# shellcheck shell=bash
# Verifies the statements of docs/src/reference/errors-and-exit-codes.md. pages.py runs this script, and sets REPOSITORY.
weft agent -dev >weft.log 2>&1 &
until weft catalog services >/dev/null 2>&1; do sleep 0.2; done
# ends CODE COMMAND... checks that the command exits with CODE.
ends() { wanted=$1; shift; got=0; "$@" >out 2>&1 || got=$?; [ $got = "$wanted" ] || { echo "$*: $got instead of $wanted: $(cat out)"; exit 1; }; }
ends 0 weft kv put a b
ends 1 weft kv get nope
ends 1 weft kv put -cas -modify-index=1 a c
ends 1 weft snapshot inspect /dev/null
ends 1 weft agent -server -bind=127.0.0.1 -data-dir=d -bootstrap-expect=1
ends 2 weft nonsense
ends 2 weft members -status=nowhere
ends 2 weft lock -child-exit-code l 'exit 9'
ends 0 weft lock l 'exit 9'
ends 0 weft watch -type=key -key=nope
ends 1 weft watch -type=nodes 'exit 9'
ends 2 weft watch -type=nodes -key=a
ends 5 weft watch -type=nodes -http-addr=127.0.0.1:1 true
ends 2 weft debug -capture=nope
ends 3 weft session info 11111111-1111-1111-1111-111111111111
ends 5 weft info -http-addr=127.0.0.1:1
session=$(weft session create -ttl=30s)
weft kv put -acquire -session="$session" taken/.lock x >/dev/null
ends 6 weft lock -try=1s taken true
ends 78 weft agent -data-dir=d -hcl 'serverr = true'
ends 78 weft agent -server -data-dir=d -bind=127.0.0.1 -hcl 'check { name = "c" args = ["true"] interval = "1s" }'
ends 78 weft agent -server -data-dir=d -bind=192.0.2.1
ends 3 weft services deregister -id=nope -o json
grep -q '"code":"not_found"' out
# reason STATUS REASON CURL-ARGUMENTS... checks the status and the X-Weft-Reason header of a response.
reason() {
  wanted="$1 $2"; shift 2
  got=$(curl -s -o body -D headers -w '%{http_code}' "$@"; printf ' '; tr -d '\r' <headers | sed -n 's/^X-Weft-Reason: //p')
  [ "$got" = "$wanted" ] || { echo "$*: $got instead of $wanted"; exit 1; }
}
agent=127.0.0.1:8500
reason 404 http.path.unknown $agent/v1/nope
reason 400 agent.monitor.level "$agent/v1/agent/monitor?loglevel=loud"
reason 400 agent.monitor.json "$agent/v1/agent/monitor?logjson=perhaps"
reason 405 http.method -X POST $agent/v1/kv/a
reason 400 http.body.decode -X PUT -d '{' $agent/v1/agent/service/register
reason 400 http.index "$agent/v1/kv/a?index=x"
reason 400 http.wait "$agent/v1/kv/a?index=1&wait=x"
reason 400 http.consistency "$agent/v1/kv/a?stale&consistent"
reason 500 http.filter "$agent/v1/catalog/nodes?filter=a=="
reason 500 kv.session.invalid -X PUT -d x "$agent/v1/kv/a?acquire=11111111-1111-1111-1111-111111111111"
reason 500 check.scripts.disabled_remote -X PUT -d '{"Name":"x","Check":{"Args":["a"],"Interval":"1s"}}' $agent/v1/agent/service/register
reason 500 dc.unknown "$agent/v1/catalog/nodes?dc=elsewhere"
reason 400 scope.enterprise "$agent/v1/kv/a?ns=a"
