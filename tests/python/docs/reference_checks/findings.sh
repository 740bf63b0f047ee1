# shellcheck shell=bash
# Verifies the statements of docs/src/reference/findings.md. pages.py runs this script.
code=0
weft check -only=agent >unreachable || code=$?
test $code = 1
grep '^FAIL  cannot reach the agent' unreachable

weft agent -dev -node=demo >weft.log 2>&1 &
weft check -wait=30s -only=agent.answers -only=servers
echo 'service { name = "web", port = 80, check { ttl = "1h", status = "passing" } }' >web.hcl
weft services register web.hcl
curl -s -X PUT 127.0.0.1:8500/v1/agent/check/fail/service:web
# A warning does not change the exit code.
weft check -only=agent.checks | grep '^WARN'
weft check -wait=10s -o json >report.json
grep '"Findings"' report.json
grep '"Checks"' report.json
if grep '"Status": "critical"' report.json; then exit 1; fi
