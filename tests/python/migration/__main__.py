"""Migrates a real Consul cluster to weft as the guide describes. Each machine is a network namespace.

python3 -m tests.python.migration WEFT CONSUL WEFT-CHAOS [SCENARIO...]
"""

import pathlib
import subprocess
import sys
import tempfile

from ..harness import Report, in_own_network, print_logs
from . import data, hosts, servers
from .machines import Site

SCENARIOS = {"data": data.run, "hosts": hosts.run, "servers": servers.run, "vault_ca": servers.vault_ca}


def main():
    names = sys.argv[4:] or list(SCENARIOS)
    if len(sys.argv) < 4 or not set(names) <= set(SCENARIOS):
        sys.exit(__doc__)
    if len(names) > 1:
        command = [sys.executable, "-B", "-m", __package__, *sys.argv[1:4]]
        sys.exit(max(abs(subprocess.run([*command, name], check=False).returncode) for name in names))
    in_own_network()
    report = Report(f"migration {names[0]}")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        site = Site(pathlib.Path(folder), *(pathlib.Path(name).resolve() for name in sys.argv[1:4]), report)
        try:
            SCENARIOS[names[0]](site)
        except BaseException:
            report.failed += 1
            raise
        finally:
            if report.failed:
                print_logs(site.folder)
    sys.exit(bool(report.failed))


main()
