# A resolver of the project's own at a fixed address, aliases, IPv6, and a start that waits for a ping.
services:
  resolver:
    image: stub
    command: stub serve udp:53 tcp:53
    expose: [53, 53/udp]
    networks:
      default: {ipv4_address: 172.28.1.254, ipv6_address: "fd00:28::fe"}
  smtp:
    image: stub
    hostname: mail.example.test
    command: stub serve greet:25 greet:587
    ports: ["2525:25"]
    dns: [172.28.1.254]
    networks:
      default: {aliases: [relay, mx.example.test]}
  webmail:
    image: stub
    command: sh -c "until stub call ping relay 0; do sleep 1; done; exec stub serve http:80"
    expose: [80]
    dns: [172.28.1.254]
    dns_search: [example.test]
  filter:
    image: stub
    command: stub serve udp:5053
    networks:
      default: {ipv4_address: 172.28.1.253}
  neighbour:
    image: stub

networks:
  default:
    enable_ipv6: true
    ipam: {config: [{subnet: 172.28.1.0/24}, {subnet: "fd00:28::/64"}]}
