"""Lists the differences that an application may observe through the mesh.

Add a difference only if every proxy would cause it.

The test does not compare headers that a proxy adds, the division of data into packets, chunks and frames, or
error texts that do not come from the server. HTTP/1 clients never half-close, because weft treats that as a
disconnect, as the guide documents.
"""

import dataclasses
import re

from .script import CLIENT, SERVER


@dataclasses.dataclass
class AllowedDifference:
    """An allowed difference, as patterns for one side's last observation. All earlier observations must be equal."""

    protocols: tuple[str, ...]
    side: str
    direct: str
    proxied: str


DIFFERENCES = (
    # If the server fails before it responds, the proxy returns an error response.
    AllowedDifference(
        ("http1", "http2", "websocket", "events"), CLIENT, "connection lost|stream reset .*", "status 50[23].*"
    ),
    # A proxy's HTTP/2 connection also carries the streams of other peers, so losing one peer resets only that
    # peer's streams.
    AllowedDifference(("http2",), CLIENT, "connection lost", "stream reset INTERNAL_ERROR"),
    AllowedDifference(("http2",), SERVER, "connection lost", "stream reset CANCEL"),
)


def may_be_repeated(request):
    """Returns whether a proxy may retry this request.

    A pooled connection that closes before the response may have hit an idle timeout, so a proxy retries
    idempotent requests (RFC 9112, section 9.3.1).
    """
    return request.startswith("GET ")


def is_equivalent(protocol, side, direct, proxied):
    """Returns whether two lists of observations are equal, apart from the allowed differences."""
    if direct == proxied:
        return True
    if len(direct) != len(proxied) or direct[:-1] != proxied[:-1]:
        return False
    candidates = (one for one in DIFFERENCES if protocol in one.protocols and side == one.side)
    return any(re.fullmatch(one.direct, direct[-1]) and re.fullmatch(one.proxied, proxied[-1]) for one in candidates)
