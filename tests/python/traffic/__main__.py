"""Tests gateway filters, and settings on every kind of proxy and in every kind of cluster.

    python3 -m tests.python.traffic WEFT [PART...]

By default all parts run except `streams`, which takes two minutes. Envoy is taken from $PEERS
(tools/setup-peers.sh mesh). Needs Chromium, oauth2-proxy, nft, curl and openssl. Prints one line per check, and
exits with 1 if any check fails.
"""

import os
import sys
import time

from ..clients.mesh_hosts import Part
from ..harness.namespaces import in_own_network
from . import (
    authorization,
    envoy,
    filters,
    keep_alive,
    matrix,
    observed,
    paths,
    schemes,
    streams,
    windows_logins,
)

PARTS = {
    "filters": filters.filters,
    "tls": filters.tls,
    "browser": filters.browser,
    "authorization": authorization.authorization,
    "login": authorization.login,
    "windows-logins": windows_logins.windows_logins,
    "traces": observed.traces,
    "figures": observed.figures,
    "timeouts": streams.timeouts,
    "keep-alive": keep_alive.keep_alive,
    "uploads": keep_alive.uploads,
    "schemes": schemes.schemes,
    "peer-routes": paths.peer_routes,
    "paths": paths.paths,
    "envoy": envoy.envoy,
    "matrix": matrix.matrix,
}
LONG_PARTS = {"streams": streams.streams}


def main():
    weft, *wanted = sys.argv[1:]
    # Install the libraries first, because no package index is reachable from the test's network namespace.
    authorization.libraries()
    observed.otlp_request()
    observed.rotel_program()
    windows_logins.spnego()
    keep_alive.gunicorn_folder()
    schemes.h2_library()
    in_own_network()
    failed = 0
    for name in wanted or PARTS:
        began = time.monotonic()
        with Part(name, os.path.realpath(weft)) as part:
            (PARTS | LONG_PARTS)[name](part)
        failed += part.report.failed
        print(f"      {name}: {time.monotonic() - began:.0f} s", flush=True)
    print(f"traffic: {failed} failed" if failed else "traffic: all passed")
    sys.exit(1 if failed else 0)


main()
