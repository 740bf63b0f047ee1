"""Tests weft.exe under Wine, together with agents on Linux.

    python3 -B -m tests.python.windows WEFT WINDOWS-BUILD-FOLDER [SCENARIO...]

The folder contains weft.exe and weft-demo.exe. The scenarios are `commands`, `service` and `consul`. `service` needs grpcio.
Prints one line per check, and exits with 1 if any check fails.
"""

import contextlib
import pathlib
import sys
import tempfile

from ..harness import Report, in_own_network, print_logs
from ..harness.lan import create_lan
from .commands import CommandScenario
from .consul_layouts import ConsulScenario
from .machine import WindowsMachine
from .service import ServiceScenario

SCENARIOS = {"commands": CommandScenario, "service": ServiceScenario, "consul": ConsulScenario}


def main():
    in_own_network()
    create_lan(WindowsMachine.address)
    weft, build = (pathlib.Path(path).resolve() for path in sys.argv[1:3])
    failed = 0
    for name in sys.argv[3:] or SCENARIOS:
        report = Report(f"windows {name}")
        with tempfile.TemporaryDirectory() as temporary, contextlib.ExitStack() as stack:
            folder = pathlib.Path(temporary)
            (folder / "weft").symlink_to(weft)
            windows = stack.enter_context(WindowsMachine(folder, build))
            try:
                SCENARIOS[name](folder, stack, report, windows).run()
            except Exception:
                report.failed += 1
                raise
            finally:
                if report.failed:
                    print_logs(folder)
                    print_logs(windows.path(r"C:\ProgramData\weft\logs"))
        failed += report.failed
    sys.exit(1 if failed else 0)


main()
