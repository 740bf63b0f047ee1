# shellcheck shell=bash
# A server from `weft init`, with TLS, gossip encryption and ACLs, that can issue join tokens.
umask 077
weft init -directory=weft.d -server=s1=127.0.0.1 -data-dir="$PWD/data" -token-sink-file=first.token >/dev/null || return
export WEFT_HTTP_TOKEN_FILE=$PWD/first.token
weft agent -config-dir=weft.d >>weft.log 2>&1 &
sample_wait weft connect ca get-config && sample_wait weft join-token list || return
echo "Started the server s1 at 127.0.0.1:8500, with TLS and ACLs. WEFT_HTTP_TOKEN_FILE names its management token."
