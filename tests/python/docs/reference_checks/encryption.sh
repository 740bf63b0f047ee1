# shellcheck shell=bash
# Verifies statements of docs/src/reference/encryption.md and certificates.md. pages.py runs this script.

# Without keys, an agent refuses to start on an address other than loopback, and names each unprotected port.
code=0
weft agent -server -bootstrap-expect=3 -bind=192.0.2.1 -data-dir=data 2>errors || code=$?
[ "$code" = 78 ]
grep exposure.gossip errors
grep exposure.rpc errors

# The generated TLS files have the same names as in Consul.
weft tls ca create
weft tls cert create -server -dc=dc1 -additional-ipaddress=10.0.0.11
weft tls cert create -cli
ls {consul-agent-ca,dc1-server-consul-0,dc1-cli-consul-0}{,-key}.pem

# Without a sealing key, the server's key is stored in plain text.
weft agent -server -bootstrap-expect=1 -bind=127.0.0.1 -data-dir=data >weft.log 2>&1 &
until weft kv put color red >/dev/null 2>&1; do sleep 0.2; done
grep 'BEGIN .*PRIVATE KEY' data/raft/server-key.pem
