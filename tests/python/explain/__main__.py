"""Injects each fault of `faults.py` into a running mesh, and checks that `weft explain` reports its cause.

    python3 -m tests.python.explain WEFT [WORD...]   WORD: only faults whose name or question contains one of these

The agents and applications use 127.0.92.0/24. Prints one line per fault, and exits with 1 if a cause is not
found.
"""

import asyncio
import json
import pathlib
import sys
import tempfile

from ..harness import last_result_async, until_async
from .faults import FAULTS
from .mesh import Mesh
from .planting import SERVER

QUESTIONS_AT_ONCE = 4


class Examiner:
    """Runs `weft explain` for a few faults at a time, and records which causes it finds."""

    def __init__(self, mesh):
        self.mesh = mesh
        self.permits = asyncio.Semaphore(QUESTIONS_AT_ONCE)
        self.found = set()

    async def examine(self, lost):
        """Examines the faults that need the node `lost` to be down, or no node if `lost` is empty."""
        faults = [fault for fault in self.mesh.faults if fault.lost == lost]
        await asyncio.gather(*[self.examine_one(fault) for fault in faults])

    async def examine_one(self, fault):
        async with self.permits:
            answer = await last_result_async(
                lambda: self.call_and_ask(fault), lambda answer: names_cause(answer, fault)
            )
            problem = "" if names_cause(answer, fault) else expectation(fault)
            if fault.repairs and not problem:
                problem = await self.repair(fault, answer["Remedy"])
        if problem:
            print(f"FAIL  {fault.name}: {problem}\n{described(fault, answer)}", flush=True)
        else:
            self.found.add(fault.name)
            print(f"ok    {fault.name}: {answer['Summary']}", flush=True)

    async def call_and_ask(self, fault):
        """Makes the fault's calls and runs `weft explain`.

        The calls are repeated on every attempt, because checks, reports and diagnostics take seconds to show a
        fault.
        """
        if fault.calls:
            await self.mesh.call(fault)
        return await self.ask(fault)

    async def ask(self, fault):
        """Runs `weft explain` and returns its parsed output, or a dictionary with the error."""
        _, output = await self.mesh.agents[fault.asking_node].run(f"weft explain {fault.question} -o json")
        try:
            return json.loads(output)
        except ValueError:
            return {"error": output}

    async def repair(self, fault, remedy):
        """Runs the remedy. Returns an empty string if the calls then succeed, and otherwise the problem."""
        code, output = await self.mesh.server.run(remedy)
        if code:
            return f"the remedy ends with {code}: {output}"
        statuses = await last_result_async(lambda: self.mesh.call(fault), succeeds)
        return "" if succeeds(statuses) else f"after the remedy, calls end with {statuses}"


def succeeds(statuses):
    return set(statuses) == {200}


def causes(answer):
    """Returns the step id and the reason id of the explanation's first cause."""
    steps = answer.get("Steps", [])
    return {answer.get("Cause")} | {step["Reason"] for step in steps if step["ID"] == answer["Cause"]}


def names_cause(answer, fault):
    return fault.cause in causes(answer) and fault.remedy in answer["Remedy"] and fault.summary in answer["Summary"]


def expectation(fault):
    summary = f", {fault.summary!r}" if fault.summary else ""
    return f"expected {fault.cause}{summary} and the remedy {fault.remedy!r}"


def described(fault, answer):
    lines = [f"weft explain {fault.question}", answer.get("Summary", json.dumps(answer)), answer.get("Remedy", "")]
    return "\n".join(f"        {line}" for line in lines if line)


async def examine_all(mesh):
    """Injects and examines all faults. Returns the names of the faults whose cause was found."""
    examiner = Examiner(mesh)
    await mesh.plant()
    if "c1" in mesh.agents:
        await mesh.crash("c1")
    await examiner.examine("")
    if "c1" in mesh.agents:
        await until_async(lambda: mesh.has_failed("c1"))
        await examiner.examine("c1")
    mesh.server.kill()
    await examiner.examine(SERVER)
    return examiner.found


def main():
    weft, *words = sys.argv[1:]
    faults = [fault for fault in FAULTS if not words or any(word in fault.name + fault.question for word in words)]
    with tempfile.TemporaryDirectory(prefix="weft-explain-") as name:
        folder = pathlib.Path(name)
        (folder / "weft").symlink_to(pathlib.Path(weft).resolve())
        with Mesh(folder, faults) as mesh:
            found = asyncio.run(examine_all(mesh))
    for name in sorted({fault.name for fault in faults} - found):
        print(f"not found: {name}")
    print(f"{len(found)} passed, {len(faults) - len(found)} failed")
    sys.exit(0 if faults and len(found) == len(faults) else 1)


if __name__ == "__main__":
    main()
