"""The heads and trailers that the HTTP protocols send, and the part of them that is compared."""

import dataclasses

PATH = "/weft.Test/Converse"
HEADERS = (("x-test-head", "one"), ("x-test-head", "two, three"))
TRAILERS = (("x-test-trailer", "last"),)


@dataclasses.dataclass
class MessageHead:
    # The head of a request or response.
    #
    # `framing` is `none` (no body), `length` (Content-Length), `stream` (chunks or frames) or `close` (the body
    # ends when the connection closes).
    framing: str
    length: int
    content_type: str
    status: int | None = None

    def method(self):
        return "GET" if self.framing == "none" else "POST"

    def headers(self):
        length = [("content-length", str(self.length))] if self.framing == "length" else []
        return [*HEADERS, ("content-type", self.content_type), *length]


def summary(title, fields):
    """Returns `title` followed by the application's own header fields, sorted by name.

    Proxies may add other fields, and may reorder fields with different names.
    """
    fields = [[part.decode() if isinstance(part, bytes) else part for part in field] for field in fields or ()]
    own = [(name, value) for name, value in fields if name.startswith("x-test-") or name == "content-type"]
    return title + "".join(f" [{name}: {value}]" for name, value in sorted(own, key=lambda field: field[0]))
