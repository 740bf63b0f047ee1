"""Tests third-party proxies, databases and `weft connect proxy` in the mesh.

    python3 -m tests.python.clients.mesh WEFT [PART...]

Parts: standalone, consul, envoy, xds, xds-peers, xds-ca, databases, requests, smuggling, abuse, compare. The
default is all parts. Each part starts its own cluster on 127.0.91.0/24 and 127.0.191.0/24. Consul and Envoy are
taken from $PEERS (tools/setup-peers.sh mesh).
Prints one line per check, and exits with 1 if any check fails.
"""

import os
import sys
import time

from . import (
    mesh_abuse,
    mesh_ca,
    mesh_compare,
    mesh_databases,
    mesh_proxies,
    mesh_requests,
    mesh_smuggling,
    mesh_xds,
)
from .mesh_hosts import Part


def main():
    weft, *wanted = sys.argv[1:]
    parts = {
        "standalone": mesh_proxies.standalone,
        "consul": mesh_proxies.consul,
        "envoy": mesh_proxies.envoy,
        "xds": mesh_xds.xds,
        "xds-peers": mesh_xds.peers,
        "xds-ca": mesh_ca.replaced_ca,
        "databases": mesh_databases.databases,
        "requests": mesh_requests.requests,
        "smuggling": mesh_smuggling.smuggling,
        "abuse": mesh_abuse.abuse,
        "compare": mesh_compare.compare,
    }
    failed = 0
    for name in wanted or parts:
        began = time.monotonic()
        with Part(name, os.path.realpath(weft)) as part:
            parts[name](part)
        failed += part.report.failed
        print(f"      {name}: {time.monotonic() - began:.0f} s", flush=True)
    print(f"mesh: {failed} failed" if failed else "mesh: all passed")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
