"""Runs both sides of a conversation, and records what each side observes."""

import asyncio
import contextlib
import itertools
import random

from ..harness import SOON
from .protocols import MODULES
from .protocols.heads import MessageHead
from .protocols.tcp import cancel
from .script import ABORTS, CLIENT, PEER, SERVER, content_length

STALLED = f"nothing within {SOON} s"
# A sender that makes no progress for this long counts as blocked. A false positive only leaves the buffers less
# full.
BLOCKED_SECONDS = 0.3
BUFFERED_BYTES_MAX = 100 << 20
TEXT = random.Random(0).randbytes(200_000).hex().encode()


async def run_scenario(route, scenario, interruption=None):
    """Runs the scenario on a route, and returns the runner of each conversation.

    `interruption` is awaited at any turn that is empty in all conversations."""
    first = ConversationRunner(route, scenario.conversations[0])
    owner = first if scenario.shares_connection else None
    runners = [first, *(ConversationRunner(route, turns, owner) for turns in scenario.conversations[1:])]
    for turns in itertools.zip_longest(*scenario.conversations, fillvalue=[]):
        if not any(turns):
            await interruption()
        await asyncio.gather(*(runner.take_turn(turn) for runner, turn in zip(runners, turns, strict=True)))
    for runner in runners:
        await runner.close()
    return runners


class ConversationRunner:
    def __init__(self, route, turns, connection_owner=None):
        """If `connection_owner` is set, this runner reuses that runner's client connection."""
        self.route, self.turns, self.connection_owner = route, turns, connection_owner
        self.ends = {}
        self.observed = {CLIENT: [], SERVER: []}
        # Keyed by sender: the data that the peer has not read yet, and the total number of bytes sent.
        self.in_flight = {CLIENT: bytearray(), SERVER: bytearray()}
        self.sent_bytes = {CLIENT: 0, SERVER: 0}
        # Data that was read along with an earlier step's data but belongs to a later step, keyed by reader.
        self.surplus = {CLIENT: b"", SERVER: b""}
        self.opened = asyncio.Event()
        self.flood, self.is_flooding, self.flood_bytes = None, False, 0
        self.has_failed = False

    async def take_turn(self, turn):
        if self.has_failed or not turn:
            return
        by_side = [[step for step in turn if step.side == side] for side in PEER]
        actors = [asyncio.create_task(self.perform_all(steps)) for steps in by_side]
        await asyncio.gather(*map(self.observe_all, by_side))
        await (cancel(*actors) if self.has_failed else asyncio.gather(*actors))

    async def perform_all(self, steps):
        # Ignore write errors, because the peer's observation will show the missing data.
        with contextlib.suppress(OSError):
            for step in steps:
                await self.perform(step)

    async def perform(self, step):
        end = self.ends.get(step.side)
        match step.action:
            case "open":
                await self.opened.wait()
            case "respond":
                status, framing = step.value
                await end.respond(self.head(SERVER, framing, status))
            case "send":
                count, size = step.value
                for _ in range(count):
                    await end.send(self.next_message(step.side, size))
            case "flood":
                await self.flood_until_blocked(step.side, *step.value)
            case "drain":
                await self.flood
            case "pause":
                await asyncio.sleep(step.value / 1000)
            case "finish":
                await end.finish(step.value)
            case "reset":
                await end.reset()
            case "crash":
                await end.crash()
            case "vanish" if self.route.path == "direct":
                await end.crash(with_reset=True)

    def head(self, side, framing, status=None):
        content_type = (
            "text/event-stream" if (self.route.protocol, side) == ("events", SERVER) else "application/octet-stream"
        )
        return MessageHead(framing, content_length(self.turns, side), content_type, status)

    def next_message(self, side, size):
        start = self.sent_bytes[side] % 99_991
        data = TEXT[start : start + size]
        if self.route.protocol == "events":
            data = b"data: %s\n\n" % data[8:] if size > 8 else b"\n" * size
        self.sent_bytes[side] += size
        self.in_flight[side] += data
        return data

    async def flood_until_blocked(self, side, count, size):
        async def flood():
            with contextlib.suppress(OSError):
                while self.is_flooding and self.flood_bytes < count * size:
                    self.flood_bytes += size
                    await self.ends[side].send(self.next_message(side, size))

        self.is_flooding, self.flood = True, asyncio.create_task(flood())
        before = None
        while before != self.flood_bytes:
            before = self.flood_bytes
            await asyncio.wait([self.flood], timeout=BLOCKED_SECONDS)

    async def observe_all(self, steps):
        for step in steps:
            try:
                observation = await self.observe(step)
            except TimeoutError:
                observation = self.fail(STALLED)
            except OSError as error:
                observation = self.fail(repr(error))
            if observation:
                self.observed[PEER[step.side]].append(observation)
            if self.has_failed:
                return

    async def observe(self, step):
        reader = PEER[step.side]
        match step.action:
            case "open":
                return await self.open(step.value)
            case "send":
                size = step.value[0] * step.value[1]
                return await self.read_data(reader, size) or f"{size} bytes"
            case "drain":
                self.is_flooding = False
                if self.flood_bytes > BUFFERED_BYTES_MAX:
                    return self.fail("the sender was never blocked")
                return await self.read_data(reader, self.flood_bytes) or "all data of the pause"
            case "respond":
                return self.expect(await self.read(reader), f"status {step.value[0]}")
            case "finish":
                return self.expect(await self.read(reader), "end")
            case action if action in ABORTS:
                return self.expect(
                    self.surplus[reader] or await asyncio.wait_for(self.ends[reader].read_abort(), SOON), ""
                )
        return None

    async def open(self, framing):
        async with self.route.expecting_stream() as accepted, asyncio.timeout(SOON):
            head = self.head(CLIENT, framing)
            if self.connection_owner:
                self.ends[CLIENT] = await self.connection_owner.ends[CLIENT].open_another(head)
            else:
                self.ends[CLIENT] = await MODULES[self.route.protocol].connect(self.route.entry, head)
            self.opened.set()
            self.ends[SERVER] = await accepted
        return getattr(self.ends[SERVER], "request", "connection")

    async def read(self, reader):
        async with asyncio.timeout(SOON):
            return self.surplus[reader] or await self.ends[reader].read()

    async def read_data(self, reader, size):
        """Reads `size` bytes. Returns None if they match the sent data, and otherwise a description of the failure."""
        in_flight = self.in_flight[PEER[reader]]
        while size:
            event = await self.read(reader)
            if isinstance(event, str):
                return self.fail(f"{event}, with {size} bytes missing")
            data, self.surplus[reader] = event[:size], event[size:]
            if not in_flight.startswith(data):
                return self.fail(f"wrong data {data[:60]}")
            del in_flight[: len(data)]
            size -= len(data)
        return None

    def expect(self, event, prefix):
        if isinstance(event, bytes):
            return self.fail(f"unexpected data {event[:60]}")
        return event if event.startswith(prefix) else self.fail(event)

    def fail(self, observation):
        """Marks the conversation as failed, so that its remaining steps are skipped. Returns `observation`."""
        self.has_failed = True
        return observation

    async def close(self):
        if self.flood:
            await cancel(self.flood)
        for end in self.ends.values():
            await end.close()
