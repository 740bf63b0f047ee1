# shellcheck shell=bash
# Verifies the statements of docs/src/reference/join-tokens.md. pages.py runs this script.
# shellcheck source=/dev/null
source examples/guide/sample.sh joined-machine
register() { env -u WEFT_HTTP_TOKEN_FILE weft services register -http-addr=127.0.0.2:8500 "-name=$1"; }

# A change of the machine's services takes effect without a restart.
weft machine services -add=cache web-1
until register cache; do sleep 0.2; done
weft services deregister -http-addr=127.0.0.2:8500 -id=cache
weft machine services -remove=cache web-1
while register cache; do sleep 0.2; done
register web

weft join-token create -node-prefix=ip-10-0- -uses=5000 >group.token
weft join-token list | grep 'ip-10-0-.* open .* 0/5000'

# Revoking a machine also cuts off the services that it was previously allowed to run.
weft revoke web-1 | grep 'cut off: cache, cache-sidecar-proxy, web, web-sidecar-proxy'
