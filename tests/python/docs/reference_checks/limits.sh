# shellcheck shell=bash
# Verifies the statements of docs/src/reference/limits.md. pages.py runs this script, and sets REPOSITORY.
PAGE=$REPOSITORY/docs/src/reference/limits.md
# The page must list every reason id and configuration key that concerns a limit, and every limit that has a
# finding.
reference=$REPOSITORY/docs/src/reference
# shellcheck disable=SC2016  # the backticks are Markdown
{
  grep -oE '`[a-z_.]+[._]too_(many|large|wide)[a-z_]*`' "$reference/errors-and-exit-codes.md"
  grep -oE '`(limits|views)\.[a-z_]+`' "$reference/configuration.md"
  sed -n 's/.*Self::.* => "\(.*\)",/`\1`/p' "$REPOSITORY/lib/cluster/src/limit.rs"
} | sort -u | while read -r name; do grep -qF "$name" "$PAGE" || echo "not on the page: $name"; done >missing
cat missing; test ! -s missing
weft agent -server -bootstrap-expect=1 -bind=127.0.0.1 -data-dir=data >weft.log 2>&1 &
until weft kv put a b >/dev/null 2>&1; do sleep 0.2; done
agent=127.0.0.1:8500
# answers STATUS DESCRIPTION CURL-ARGUMENTS... checks the HTTP status of a response.
answers() {
  wanted=$1; what=$2; shift 2
  got=$(curl -s -o body -w '%{http_code}' "$@")
  [ "$got" = "$wanted" ] || { echo "$what: $got instead of $wanted: $(head -c 300 body)"; exit 1; }
}
head -c 524288 /dev/zero >full
head -c 524289 /dev/zero >over
head -c 1048577 /dev/zero >body.json
answers 200 'largest value' -X PUT --data-binary @full $agent/v1/kv/big
answers 413 'larger value' -X PUT --data-binary @over $agent/v1/kv/big
answers 413 'other body' -X PUT --data-binary @body.json $agent/v1/agent/service/register
ops() { printf '['; for _ in $(seq 2 "$1"); do printf '{"KV":{"Verb":"get","Key":"a"}},'; done; printf '{"KV":{"Verb":"get","Key":"a"}}]'; }
ops 128 >most; ops 129 >many
answers 200 'most operations' -X PUT -d @most $agent/v1/txn
answers 413 'more operations' -X PUT -d @many $agent/v1/txn
trees() { printf '{"KV":{"Verb":"get-tree","Key":"%s"}}\n' "$@" | paste -sd, | sed 's/.*/[&]/'; }
answers 200 'most trees' -X PUT -d "$(trees '' a a/b a/b b b c)" $agent/v1/txn
answers 413 'more trees' -X PUT -d "$(trees '' a a/b a/b a/b/c)" $agent/v1/txn
printf '[{"KV":{"Verb":"set","Key":"a","Value":"%s"}}]' "$(head -c 524288 /dev/zero | tr '\0' A)" >large
answers 413 'larger transaction' -X PUT -d @large $agent/v1/txn
long=$(head -c 40000 /dev/zero | tr '\0' x)
answers 431 'larger head' -H "A: $long" -H "B: $long" $agent/v1/kv/a
answers 400 'more parameters' "$agent/v1/kv/a?$(seq 1 600 | tr '\n' '&')"
answers 500 'longer filter' "$agent/v1/catalog/nodes?filter=$(head -c 5000 /dev/zero | tr '\0' x)"
checks() { seq "$1" | sed 's/.*/{"CheckID": "c&", "ServiceID": "web"}/' | paste -sd,; }
web() { printf '{"Node": "x", "Address": "192.0.2.1", "Service": {"Service": "web", "Tags": [%s]}, "Checks": [%s]}' "$(seq -f '"%g"' "$1" | paste -sd,)" "$(checks "$2")" >web.json; }
web 1 1025; answers 413 'more checks' -X PUT -d @web.json $agent/v1/catalog/register
web 5000 200; answers 413 'more copies of tags' -X PUT -d @web.json $agent/v1/catalog/register
web 50 200; answers 200 'tags and checks' -X PUT -d @web.json $agent/v1/catalog/register
answers 500 'shorter TTL' -X PUT -d '{"TTL": "9s"}' $agent/v1/session/create
answers 500 'longer TTL' -X PUT -d '{"TTL": "25h"}' $agent/v1/session/create
answers 400 'longer meta' -X PUT -d "{\"Name\": \"m\", \"Meta\": {\"k\": \"$(head -c 600 /dev/zero | tr '\0' x)\"}}" $agent/v1/agent/service/register
curl -s -X PUT -d '{"LockDelay": "500s"}' $agent/v1/session/create >session
grep -q 60000000000 <(curl -s $agent/v1/session/list) || { echo 'lock-delay is not shortened'; exit 1; }
index=$(curl -s -D - -o /dev/null http://$agent/v1/kv/a | tr -d '\r' | sed -n 's/^x-consul-index: //Ip')
seq 1 201 | sed "s|.*|url = \"http://$agent/v1/kv/a?index=$index\&wait=3s\"|" >urls
curl -s -Z --parallel-immediate --parallel-max 201 -K urls -w '%{http_code}\n' -o /dev/null 2>/dev/null | sort | uniq -c >codes || true
grep -q 429 codes || { echo "201 connections: $(cat codes)"; exit 1; }
