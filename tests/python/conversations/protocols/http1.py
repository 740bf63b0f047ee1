"""HTTP/1.1, including server-sent events.

h11 only parses. Messages are serialized by hand, because h11 would choose their framing itself.
"""

import asyncio

import h11

from . import tcp
from .heads import PATH, TRAILERS, summary


class Http1End:
    def __init__(self, connection, role):
        self.connection, self.parser = connection, h11.Connection(role)
        self.reset, self.crash = connection.reset, connection.crash
        self.framing = self.request = None
        self.has_finished = False
        self.released = asyncio.Event()

    async def send_head(self, line, head, *fields):
        self.framing = head.framing
        framing = {"stream": [("transfer-encoding", "chunked")], "close": [("connection", "close")]}.get(
            head.framing, []
        )
        await self.connection.send(f"{line}\r\n".encode() + encode([*fields, *head.headers(), *framing]))

    async def respond(self, head):
        await self.send_head(f"HTTP/1.1 {head.status} Status", head)

    async def send(self, data):
        await self.connection.send(b"%x\r\n%s\r\n" % (len(data), data) if self.framing == "stream" else data)

    async def finish(self, has_trailers):
        self.has_finished = True
        if self.framing == "stream":
            await self.connection.send(b"0\r\n" + encode(TRAILERS if has_trailers else ()))
        elif self.framing == "close":
            await self.connection.finish()

    async def read(self):
        try:
            while (event := self.parser.next_event()) is h11.NEED_DATA:
                data = await self.connection.read()
                if data == "connection reset":
                    return "connection lost"
                self.parser.receive_data(b"" if data == "end" else data)
        except h11.RemoteProtocolError as error:
            return "connection lost" if self.connection.has_ended else f"malformed: {error}"
        match event:
            case h11.Request():
                return summary(f"{event.method.decode()} {event.target.decode()}", event.headers)
            case h11.Response():
                return summary(f"status {event.status_code}", event.headers)
            case h11.Data():
                return bytes(event.data)
            case h11.EndOfMessage():
                return summary("end", event.headers)
            case h11.ConnectionClosed():
                return "connection lost"
        return repr(event)

    async def read_abort(self):
        return await self.read()

    async def close(self):
        is_complete = self.has_finished and self.framing != "close" and self.parser.their_state is h11.DONE
        if self.parser.our_role is h11.CLIENT or not is_complete:
            await self.connection.close()
        self.released.set()


def encode(fields):
    return "".join(f"{name}: {value}\r\n" for name, value in fields).encode() + b"\r\n"


async def connect(address, head):
    end = Http1End(await tcp.connect(address), h11.CLIENT)
    await end.send_head(f"{head.method()} {PATH} HTTP/1.1", head, ("host", "test"), ("te", "trailers"))
    return end


async def serve(listener, accept):
    async def serve_connection(connection):
        while True:
            end = Http1End(connection, h11.SERVER)
            end.request = await end.read()
            if end.request == "connection lost":
                return await connection.close()
            await accept(end)
            await end.released.wait()

    await tcp.serve(listener, serve_connection)
