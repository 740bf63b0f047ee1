# shellcheck shell=bash
# Verifies the statements of docs/src/reference/dns.md. pages.py runs this script, and sets REPOSITORY.
weft agent -dev -node demo >weft.log 2>&1 &
until weft catalog services >/dev/null 2>&1; do sleep 0.2; done
curl -s -X PUT 127.0.0.1:8500/v1/agent/service/register -d '{"Name": "web", "Port": 8080, "Tags": ["v1"]}'
curl -s -X PUT 127.0.0.1:8500/v1/agent/service/register -d '{"Name": "ext", "Address": "example.com"}'
until dig @127.0.0.1 -p 8600 +short ext.service.consul CNAME | grep -q .; do sleep 0.1; done
# answers EXPECTED NAME TYPE checks the answer to a DNS query.
answers() { got=$(dig @127.0.0.1 -p 8600 +short "$2" "$3" | tr '\n' ' '); [ "$got" = "$1 " ] || { echo "$2 $3: $got instead of $1"; exit 1; }; }
srv='1 1 8080 demo.node.dc1.consul.'
answers 127.0.0.1 web.service.consul A
answers 127.0.0.1 WEB.Service.dc1.Consul A
answers 127.0.0.1 web.service.weft A
answers "$srv" v1.web.service.consul SRV
answers "$srv" _web._tcp.service.consul SRV
answers "$srv" _web._v1.service.consul SRV
answers "$srv" _web._tcp.consul SRV
answers 127.0.0.1 demo.node.dc1.consul A
answers 127.0.0.1 7f000001.addr.consul A
answers example.com. ext.service.consul CNAME
answers 'demo.node.dc1.consul.' 1.0.0.127.in-addr.arpa PTR
dig @127.0.0.1 -p 8600 +short consul SOA | grep -q ' 3600 600 86400 0$'
status() { got=$(dig @127.0.0.1 -p 8600 "$2" "${@:3}" | sed -n 's/.*status: \([A-Z]*\),.*/\1/p'); [ "$got" = "$1" ] || { echo "$2 $3: $got instead of $1"; exit 1; }; }
answers 127.0.0.1 web.service.dc1.dc.consul A
answers 127.0.0.1 web.service.default.ns.default.ap.dc1.dc.consul A
status NXDOMAIN nope.service.consul A
status NXDOMAIN v2.web.service.consul A
status NXDOMAIN web.service.dc2.consul A
status NOERROR web.service.consul AAAA
status NOERROR service.consul A
status NOERROR node.dc1.consul A
status REFUSED example.com A
status NOTIMP consul A +opcode=UPDATE
status BADVERS web.service.consul A +edns=1 +noednsnegotiation
dig @127.0.0.1 -p 8600 web.service.consul +subnet=192.0.2.0/24 | grep -q 'CLIENT-SUBNET: 192.0.2.0/24/0'
