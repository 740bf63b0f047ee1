# shellcheck shell=bash
# A development agent without services, and an HTTPS server that represents a bank's API outside the mesh.
sample_require python3 && sample_agent || return
weft tls ca create -domain bank >tls.log 2>&1 &&
  weft tls cert create -server -domain bank -additional-dnsname api.bank.example >>tls.log 2>&1 &&
  mv bank-agent-ca.pem bank-ca.pem || return
mkdir bank && echo "your balance" >bank/index.html
python3 "$SAMPLE_SOURCE/programs/https_server.py" 9443 bank dc1-server-bank-0.pem dc1-server-bank-0-key.pem >bank.log 2>&1 &
sample_wait curl -sf --cacert bank-ca.pem --resolve api.bank.example:9443:127.0.0.1 https://api.bank.example:9443/ || return
echo "Started an HTTPS server for api.bank.example at 127.0.0.1:9443. The certificate of its CA is bank-ca.pem."
