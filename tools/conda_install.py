"""Installs a package of conda-forge, with all that it needs, into a folder of its own. For machines without micromamba.

conda_install.py FOLDER NAME=VERSION
"""

import asyncio
import importlib
import sys


async def install(folder: str, package: str) -> None:
    # By name, because it is installed only where this script runs, and not where types are checked.
    rattler = importlib.import_module("rattler")
    records = await rattler.solve(["conda-forge"], [package], virtual_packages=rattler.VirtualPackage.detect())
    await rattler.install(records, folder, show_progress=False)


if __name__ == "__main__":
    asyncio.run(install(*sys.argv[1:]))
