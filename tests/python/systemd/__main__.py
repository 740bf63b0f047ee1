"""Command line of the compatibility check. The usage is in the package's docstring."""

import argparse
import sys
from pathlib import Path

from .compatibility import downgrade, file_problems
from .selftest import check_examples

UNITS = Path(__file__).resolve().parents[3] / "deploy/systemd"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python3 -m tests.python.systemd")
    parser.add_argument(
        "--downgrade", type=Path, metavar="FOLDER", help="write the services as systemd 239 interprets them"
    )
    folder = parser.parse_args().downgrade
    if folder:
        for service in UNITS.glob("*.service"):
            (folder / service.name).write_text(downgrade(service.read_text()))
        return 0
    check_examples()
    files = sorted(path for path in UNITS.rglob("*") if path.is_file())
    assert files, f"{UNITS} is empty"
    problems = [f"{path}: {problem}" for path in files for problem in file_problems(path, path.read_text())]
    print("\n".join(problems) or f"ok: {len(files)} files are compatible with systemd 239")
    return 1 if problems else 0


sys.exit(main())
