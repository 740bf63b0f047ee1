# shellcheck shell=bash
# A server from `weft init` that admits agentless sidecars, and an application on port 8080.
umask 077
weft init -directory=weft.d -server=s1=127.0.0.1 -data-dir="$PWD/data" -token-sink-file=first.token >/dev/null || return
echo 'auto_encrypt { allow_tls = true }' >weft.d/sidecars.hcl
export WEFT_HTTP_TOKEN_FILE=$PWD/first.token
# The DNS port is off, because a sidecar on the same machine uses that port.
weft agent -config-dir=weft.d -dns-port=-1 >>weft.log 2>&1 &
sample_wait weft connect ca get-config && sample_http_server api 8080 'Hello from api' || return
echo "Started the server s1 at 127.0.0.1:8500, with TLS and ACLs, and an application at 127.0.0.1:8080."
