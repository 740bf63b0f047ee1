"""Installs a conda-forge package and its dependencies into a folder, on machines without micromamba.

conda_install.py FOLDER NAME=VERSION
"""

import asyncio
import importlib
import sys


async def install(folder: str, package: str) -> None:
    # Import dynamically, because rattler is not installed in the environment in which mypy runs.
    rattler = importlib.import_module("rattler")
    records = await rattler.solve(["conda-forge"], [package], virtual_packages=rattler.VirtualPackage.detect())
    await rattler.install(records, folder, show_progress=False)


if __name__ == "__main__":
    asyncio.run(install(*sys.argv[1:]))
