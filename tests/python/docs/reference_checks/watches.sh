# shellcheck shell=bash
# Verifies the statements of docs/src/reference/watches.md. pages.py runs this script, and sets REPOSITORY.
weft agent -dev -node demo >weft.log 2>&1 &
until weft kv put color red >/dev/null 2>&1; do sleep 0.2; done
api=127.0.0.1:8500/v1

# The command receives the index, and the exit code after Ctrl-C is 0.
weft watch -type=key -key=color 'printenv CONSUL_INDEX >index' &
until grep -sq '[0-9]' index; do sleep 0.1; done
kill -INT $!
wait $!

# A blocking query can wait for a service that does not exist yet.
curl -s "$api/health/service/web?passing&wait=1m&index=1" >instances.json &
sleep 0.2
weft services register -name=web -port=8080 -tag=blue
wait $!
jq -e '.[0].Service.Service == "web"' instances.json

# An agent keeps an event only if the event's filters match that agent.
weft event -name=deploy 1.4.2
weft event -name=other -service='^db$' everything
weft event -name=flush -service='^web$' -tag=blue everything
until curl -s "$api/event/list" | grep flush; do sleep 0.1; done
curl -s "$api/event/list" | jq -e 'map(.Name) == ["deploy", "flush"]'

# The list of events supports blocking queries.
index=$(curl -si "$api/event/list?name=deploy" | grep X-Consul-Index | tr -dc 0-9)
(sleep 1 && weft event -name=deploy 1.4.3) &
curl -s "$api/event/list?name=deploy&index=$index&wait=30s" | jq -e 'length == 2'
