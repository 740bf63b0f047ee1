"""WebSocket with the library wsproto."""

import wsproto
from wsproto import events
from wsproto.utilities import LocalProtocolError

from . import tcp
from .heads import HEADERS, PATH, summary


class WebSocketEnd:
    def __init__(self, connection, role):
        self.connection, self.state, self.request = connection, wsproto.WSConnection(role), None
        self.reset, self.crash, self.close = connection.reset, connection.crash, connection.close

    async def send_event(self, event):
        try:
            await self.connection.send(self.state.send(event))
        except LocalProtocolError as error:
            raise ConnectionError from error

    async def respond(self, _head):
        await self.send_event(events.AcceptConnection(extra_headers=list(HEADERS)))

    async def send(self, data):
        await self.send_event(events.BytesMessage(data))

    async def finish(self, code):
        await self.send_event(events.CloseConnection(code, "done"))

    async def read(self):
        while (event := next(self.state.events(), None)) is None:
            data = await self.connection.read()
            if isinstance(data, str):
                # Applications see close code 1006 for both EOF and a reset, so do not distinguish them.
                return "connection lost"
            self.state.receive_data(data)
        match event:
            case events.Request():
                return summary(f"GET {event.target}", event.extra_headers)
            case events.AcceptConnection():
                return summary("status 101", event.extra_headers)
            case events.RejectConnection():
                return f"status {event.status_code}"
            case events.BytesMessage():
                return bytes(event.data)
            case events.CloseConnection():
                return f"end {int(event.code)} {event.reason}"
        return repr(event)

    async def read_abort(self):
        return await self.read()


async def connect(address, _head):
    end = WebSocketEnd(await tcp.connect(address), wsproto.ConnectionType.CLIENT)
    await end.send_event(events.Request("test", PATH, extra_headers=list(HEADERS)))
    return end


async def serve(listener, accept):
    async def serve_connection(connection):
        end = WebSocketEnd(connection, wsproto.ConnectionType.SERVER)
        end.request = await end.read()
        await (end.close() if end.request == "connection lost" else accept(end))

    await tcp.serve(listener, serve_connection)
