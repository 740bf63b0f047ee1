# shellcheck shell=bash
# Verifies the statements of docs/src/reference/metrics.md. pages.py runs this script, and sets REPOSITORY.
PAGE=$REPOSITORY/docs/src/reference/metrics.md
weft agent -server -bootstrap-expect=1 -bind=127.0.0.1 -data-dir=data >weft.log 2>&1 &
until weft kv put a b >/dev/null 2>&1; do sleep 0.2; done
dig @127.0.0.1 -p 8600 +short nope.service.consul
until weft catalog services >/dev/null 2>&1; do sleep 0.2; done
curl -s '127.0.0.1:8500/v1/agent/metrics?format=prometheus' | awk '/^# TYPE weft_/ {print $3}' | sort -u >served
grep -o '^| `weft_[a-z_]*' "$PAGE" | tr -d '|` ' | sort >listed
test -z "$(sort listed | uniq -d)"
curl -s '127.0.0.1:8500/v1/agent/metrics?format=prometheus' | awk '/^# TYPE consul_/ {print $3}' | sort -u >theirs
while read -r name; do grep -q "| \`$name\`" "$PAGE" || { echo "not on the page: $name"; exit 1; }; done <theirs
# The page must list every metric that a server exports.
comm -23 served listed >missing; cat missing; test ! -s missing
# Every listed metric must exist. Some metrics are exported only after their first sample, so search the source
# for them.
for name in $(comm -13 served listed); do
  grep -rq "\"${name%_total}\"" "$REPOSITORY"/{agent,agent/*,cli,lib/cluster,server}/src "$REPOSITORY/src" || { echo "no such metric: $name"; exit 1; }
done
