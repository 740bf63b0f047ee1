# shellcheck shell=bash
# Verifies the statements of docs/src/reference/config-entries.md. pages.py runs this script.
# shellcheck source=/dev/null
source examples/guide/sample.sh web-db

# prints EXIT_CODE TEXT COMMAND... checks the command's exit code, and that its output contains TEXT.
prints() {
  local code=0 output
  output=$("${@:3}" 2>&1) || code=$?
  [[ $code = "$1" && $output = *"$2"* ]] || { echo "${*:3}: exit code $code, and printed: $output"; exit 1; }
}

cat >resolver.hcl <<'END'
service_resolver "db" { Subsets = { v1 = { Filter = "Service.Meta.version == v1" } } }
END
echo '{"Kind": "service-splitter", "Name": "db", "Splits": [{"Weight": 100, "ServiceSubset": "v1"}]}' >splitter.json
prints 1 'subset named "v1"' weft config plan splitter.json
weft config write resolver.hcl
prints 0 'routes to db, called by web' weft config plan splitter.json
weft config write splitter.json

prints 1 'did you mean "Protocol"' weft config write - <<<'{"Kind": "service-defaults", "Name": "db", "Protcol": "http"}'
prints 1 'must be 100' weft config write - <<<'{"Kind": "service-splitter", "Name": "db", "Splits": [{"Weight": 90}]}'
prints 1 'subset named "v1"' weft config delete -kind service-resolver -name db
prints 1 'protocol "tcp"' weft config delete -kind service-defaults -name db

index=$(weft config read -kind service-resolver -name db | jq .ModifyIndex)
prints 0 'Config entry written' weft config write -cas -modify-index="$index" resolver.hcl
prints 1 'Config entry not updated' weft config write -cas -modify-index=1 resolver.hcl

weft config delete -kind service-splitter -name db
weft config delete -kind service-resolver -name db

prints 0 'BalanceInboundConnections has no effect' weft config write - <<<'
service_defaults "shop" { BalanceInboundConnections = "exact_balance" }'

prints 0 'create service-defaults/web' weft apply -dry-run - <<'END'
apiVersion: consul.hashicorp.com/v1alpha1
kind: ServiceDefaults
metadata:
  name: web
spec:
  protocol: http
END

printf 'intention "web" "db" {}\nintention "*" "db" { action = "deny" }\n' >calls.hcl
weft apply calls.hcl
sed -i '/"web"/d' calls.hcl
prints 0 '- web => db: allow' weft apply -prune calls.hcl
stop_sample
