# shellcheck shell=bash
# The server of join-token-server, and a client agent that has joined with a join token and may run the service web.
# shellcheck source=/dev/null
source "$SAMPLE_SOURCE/samples/join-token-server.sh" || return
weft join-token create -node=web-1 -service=web >web-1.token 2>/dev/null || return
weft agent -join-token-file=web-1.token -data-dir="$PWD/web-1" -bind=127.0.0.2 -client=127.0.0.2 >>web-1.log 2>&1 &
sample_wait weft catalog services -http-addr=127.0.0.2:8500 -node=web-1 || return
echo "Started the client agent web-1 at 127.0.0.2:8500; its log is web-1.log."
