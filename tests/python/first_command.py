"""The README's first command, on a machine where another agent already has the usual ports.

    python3 -m tests.python.first_command WEFT"""

import os
import pathlib
import subprocess
import sys
import tempfile

from .harness import Agent, Report, in_own_network

SCRIPT = pathlib.Path(__file__).resolve().parents[2] / "tools/try.sh"
SHOWN = ("demo.node.dc1.consul.", "hello from api", "hello from web", "/svc/api", "403 Forbidden", "intention.deny", "http://127.0.0.1:8501/ui/")


def main():
    in_own_network()
    weft, report = os.path.realpath(sys.argv[1]), Report("tools/try.sh")
    with tempfile.TemporaryDirectory() as folder:
        other = Agent(pathlib.Path(folder), "other", "127.0.0.1", weft)
        other.start("-dev")
        other.wait_ready()
        environment = os.environ | {"WEFT": weft, "CONSUL_HTTP_ADDR": "127.0.0.1:8500"}
        done = subprocess.run([SCRIPT], env=environment, stdout=subprocess.PIPE, text=True, check=False)
        print(done.stdout)
        report.check("it succeeds", done.returncode, 0)
        report.check("it shows each step", [text for text in SHOWN if text not in done.stdout], [])
        report.check("the other agent has no new service", other.api.get("/catalog/services"), {"consul": []})
        report.check("and no intention", other.api.get("/connect/intentions"), [])
        other.kill()
    sys.exit(1 if report.failed else 0)


main()
