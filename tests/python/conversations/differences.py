"""All that an application may observe differently through the mesh. A difference belongs here only if any proxy has it.

Not compared at all: headers that a proxy adds, how data is divided into packets, chunks and frames, and the text of an error
that the server has not sent. Clients of HTTP/1 make no half-close: weft takes it for the client's departure, as the guide says."""

import dataclasses
import re

from .script import CLIENT, SERVER


@dataclasses.dataclass
class AllowedDifference:
    """Patterns for the last observation of one side. All earlier observations must be equal."""

    protocols: tuple[str, ...]
    side: str
    direct: str
    proxied: str


DIFFERENCES = (
    # If the server fails before its response, the proxy responds in its place.
    AllowedDifference(
        ("http1", "http2", "websocket", "events"), CLIENT, "connection lost|stream reset .*", "status 50[23].*"
    ),
    # An HTTP/2 connection with a proxy also carries streams of other peers, so the loss of one peer only resets its streams.
    AllowedDifference(("http2",), CLIENT, "connection lost", "stream reset INTERNAL_ERROR"),
    AllowedDifference(("http2",), SERVER, "connection lost", "stream reset CANCEL"),
)


def may_be_repeated(request):
    """A pooled connection that closes before a response may just have been idle for too long, so a proxy sends an idempotent
    request again (RFC 9112, section 9.3.1)."""
    return request.startswith("GET ")


def is_equivalent(protocol, side, direct, proxied):
    """Compares two lists of observations."""
    if direct == proxied:
        return True
    if len(direct) != len(proxied) or direct[:-1] != proxied[:-1]:
        return False
    candidates = (one for one in DIFFERENCES if protocol in one.protocols and side == one.side)
    return any(re.fullmatch(one.direct, direct[-1]) and re.fullmatch(one.proxied, proxied[-1]) for one in candidates)
