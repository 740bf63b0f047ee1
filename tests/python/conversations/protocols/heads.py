"""The heads and trailers that the HTTP protocols send, and the part of them that is compared."""

import dataclasses

PATH = "/weft.Test/Converse"
HEADERS = (("x-test-head", "one"), ("x-test-head", "two, three"))
TRAILERS = (("x-test-trailer", "last"),)


@dataclasses.dataclass
class MessageHead:
    # How the body ends: there is `none`, it has a `length`, it is a `stream` of chunks or frames, or lasts until `close`.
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
    """The title with the application's own fields. Proxies may add others, and change the order of different names."""
    fields = [[part.decode() if isinstance(part, bytes) else part for part in field] for field in fields or ()]
    own = [(name, value) for name, value in fields if name.startswith("x-test-") or name == "content-type"]
    return title + "".join(f" [{name}: {value}]" for name, value in sorted(own, key=lambda field: field[0]))
