"""HTTP/2 with the h2 library.

A stream's window is replenished only when its data is read. The connection's window is too large to be a limit.
"""

import asyncio
import contextlib

import h2.config
import h2.connection
import h2.events
import h2.exceptions
from h2.errors import ErrorCodes

from . import tcp
from .heads import PATH, TRAILERS, summary

WINDOW_UPDATE_BYTES = 16_384


class Http2Connection:
    def __init__(self, transport, accept=None):
        """On a server, `accept` is called with each new stream. On a client, it is None."""
        self.transport, self.accept, self.streams = transport, accept, {}
        self.state = h2.connection.H2Connection(
            h2.config.H2Configuration(client_side=not accept, header_encoding="ascii")
        )
        self.state.initiate_connection()
        self.state.increment_flow_control_window(1 << 30)
        self.has_output, self.has_input = asyncio.Event(), asyncio.Event()
        self.is_lost = False
        self.tasks = [asyncio.create_task(self.read_frames()), asyncio.create_task(self.write_frames())]

    async def open_stream(self, head):
        end = Http2End(self, self.state.get_next_available_stream_id())
        end.send_head([(":method", head.method()), (":scheme", "http"), (":authority", "test"), (":path", PATH)], head)
        return end

    async def write_frames(self):
        with contextlib.suppress(OSError):
            while await self.has_output.wait():
                self.has_output.clear()
                await self.transport.send(self.state.data_to_send())

    async def read_frames(self):
        observation = "connection lost"
        try:
            while isinstance(data := await self.transport.read(), bytes):
                for event in self.state.receive_data(data):
                    self.dispatch(event)
                self.has_output.set()
                self.has_input.set()
        except h2.exceptions.ProtocolError as error:
            # h2 also raises this error for any frame that follows a graceful GOAWAY.
            observation = f"GOAWAY or protocol error: {error}"
        self.is_lost = True
        self.has_input.set()
        for end in self.streams.values():
            end.received.put_nowait(observation)

    def dispatch(self, event):
        end = self.streams.get(getattr(event, "stream_id", None))
        match event:
            case h2.events.RequestReceived():
                end, fields = Http2End(self, event.stream_id), dict(event.headers)
                end.request = summary(f"{fields[':method']} {fields[':path']}", event.headers)
                end.accepting = asyncio.create_task(self.accept(end))
            case h2.events.ResponseReceived():
                end.received.put_nowait(summary(f"status {dict(event.headers)[':status']}", event.headers))
            case h2.events.DataReceived() if event.data:
                end.received.put_nowait(event.data)
            case h2.events.TrailersReceived():
                end.trailers = event.headers
            case h2.events.StreamEnded():
                end.received.put_nowait(summary("end", end.trailers))
            case h2.events.StreamReset():
                end.is_reset = True
                end.received.put_nowait(f"stream reset {event.error_code.name}")

    async def crash(self, with_reset=False):
        await tcp.cancel(*self.tasks)
        with contextlib.suppress(OSError):
            await self.transport.crash(with_reset)


class Http2End:
    def __init__(self, connection, stream_id):
        connection.streams[stream_id] = self
        self.connection, self.id = connection, stream_id
        self.crash, self.open_another = connection.crash, connection.open_stream
        self.received, self.unacknowledged_bytes = asyncio.Queue(), 0
        self.request = self.trailers = self.accepting = None
        self.has_body, self.is_reset = True, False

    @contextlib.contextmanager
    def writing(self):
        """Yields the h2 connection state, and then wakes the task that writes the queued frames."""
        if self.is_reset or self.connection.is_lost:
            raise ConnectionError
        try:
            yield self.connection.state
        except h2.exceptions.ProtocolError as error:
            raise ConnectionError from error
        self.connection.has_output.set()

    def send_head(self, fields, head):
        self.has_body = head.framing != "none"
        with self.writing() as state:
            state.send_headers(self.id, [*fields, *head.headers()], end_stream=not self.has_body)

    async def respond(self, head):
        self.send_head([(":status", str(head.status))], head)

    async def send(self, data):
        while data:
            with self.writing() as state:
                size = min(state.local_flow_control_window(self.id), state.max_outbound_frame_size)
                if size > 0:
                    state.send_data(self.id, data[:size])
                    data = data[size:]
                    continue
            self.connection.has_input.clear()
            await self.connection.has_input.wait()

    async def finish(self, has_trailers):
        with self.writing() as state:
            if has_trailers:
                state.send_headers(self.id, TRAILERS, end_stream=True)
            elif self.has_body:
                state.end_stream(self.id)

    async def reset(self):
        with self.writing() as state:
            state.reset_stream(self.id, ErrorCodes.INTERNAL_ERROR if self.request else ErrorCodes.CANCEL)

    async def read(self):
        event = await self.received.get()
        self.unacknowledged_bytes += len(event) if isinstance(event, bytes) else 0
        if self.unacknowledged_bytes >= WINDOW_UPDATE_BYTES:
            with contextlib.suppress(ConnectionError), self.writing() as state:
                state.increment_flow_control_window(self.unacknowledged_bytes)
                if self.is_open():
                    state.increment_flow_control_window(self.unacknowledged_bytes, self.id)
            self.unacknowledged_bytes = 0
        return event

    async def read_abort(self):
        return await self.read()

    def is_open(self):
        stream = self.connection.state.streams.get(self.id)
        return stream is not None and stream.open

    async def close(self):
        if not self.request:
            await self.crash()
        elif self.is_open():
            with contextlib.suppress(ConnectionError), self.writing() as state:
                state.reset_stream(self.id, ErrorCodes.NO_ERROR)


async def connect(address, head):
    return await Http2Connection(await tcp.connect(address)).open_stream(head)


async def serve(listener, accept):
    async def serve_connection(transport):
        connection = Http2Connection(transport, accept)
        await asyncio.wait(connection.tasks[:1])
        await connection.crash()

    await tcp.serve(listener, serve_connection)
