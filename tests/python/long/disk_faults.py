#!/usr/bin/env python3
"""Simulates disks that lose power, drop syncs or fill up, with file systems on loop images. Needs root.

disk_faults.py append FILE COUNT              appends to FILE and syncs in a loop; writes the count to the file COUNT
disk_faults.py without-syncs PROGRAM [ARG...] runs a program whose syncs succeed but do nothing
"""

import asyncio
import contextlib
import ctypes
import errno
import fcntl
import itertools
import os
import pathlib
import platform
import shutil
import signal
import struct
import subprocess
import sys
from collections.abc import Awaitable

# Required commands, and the Debian packages that provide them.
COMMANDS = {"mount": "mount", "mkfs.ext4": "e2fsprogs", "mkfs.xfs": "xfsprogs"}
FORMAT = {"ext4": ["mkfs.ext4", "-q", "-F", "-m", "0", "-b", "4096"], "xfs": ["mkfs.xfs", "-q", "-f"]}
# mkfs.xfs requires at least 300 MiB. The images are sparse.
IMAGE_BYTES, BLOCK_BYTES = 320 << 20, 4096
# The mkfs commands are in sbin, which may be missing from a user's PATH.
PATH = f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin"

# The FS_IOC_SHUTDOWN ioctl without a journal flush. It equals `xfs_io -x -c shutdown`, without the delay of
# starting a process.
SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, struct.pack("I", 2)

NEW_MOUNT_NAMESPACE = 0x00020000

# System call numbers of msync, fsync, fdatasync, sync, sync_file_range and syncfs.
SYNC_CALLS = {"x86_64": (26, 74, 75, 162, 277, 306), "aarch64": (227, 82, 83, 81, 84, 267)}
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 22, 38, 2
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
ALLOW, SUCCEED = 0x7FFF0000, 0x00050000


def missing_packages(file_systems: list[str]) -> list[str]:
    needed = {"mount", *(FORMAT[name][0] for name in file_systems)}
    return sorted(COMMANDS[command] for command in needed if not shutil.which(command, path=PATH))


async def run(*command: str | pathlib.Path) -> None:
    """Runs a command to completion even if the caller is cancelled, so that no mount appears after the cleanup."""
    process = await asyncio.create_subprocess_exec(
        *command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env={"PATH": PATH}, start_new_session=True
    )
    work = asyncio.ensure_future(process.communicate())
    try:
        output, _ = await asyncio.shield(work)
    except asyncio.CancelledError:
        await work
        raise
    if process.returncode:
        raise RuntimeError(f"{' '.join(map(str, command))}: {output.decode().strip()}")


async def kill_process(process: asyncio.subprocess.Process) -> None:
    """Kills a process. Unlike `Process.kill`, does not reap a process that has just exited before asyncio does."""
    if process.returncode is None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(process.pid, signal.SIGKILL)
        await process.wait()


async def together(*work: Awaitable[object]) -> None:
    """Like `gather`, but waits for all awaitables before raising the first error."""
    for result in await asyncio.gather(*work, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result


def hide_mounts() -> None:
    """Makes later mounts visible only to this process and its children.

    Otherwise, an unrelated process that creates a mount namespace would get a copy of the mounts, and would keep
    a disk in use after it is unmounted.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(NEW_MOUNT_NAMESPACE):
        raise OSError(ctypes.get_errno(), "cannot create a mount namespace")
    subprocess.run(["mount", "--make-rprivate", "/"], env={"PATH": PATH}, check=True)


class LoopDisk:
    """A file system on a loop-mounted image file."""

    def __init__(self, folder: pathlib.Path, name: str, file_system: str) -> None:
        self.image, self.path, self.file_system = folder / f"{name}.image", folder / name, file_system
        self.ballast = self.path / "ballast"

    async def create(self) -> None:
        self.path.mkdir()
        self.image.touch()
        os.truncate(self.image, IMAGE_BYTES)
        await run(*FORMAT[self.file_system], self.image)
        await self.mount()

    async def mount(self) -> None:
        await run("mount", "-t", self.file_system, "-o", "loop", self.image, self.path)

    async def unmount(self) -> None:
        if self.is_mounted():
            await run("umount", self.path)

    def is_mounted(self) -> bool:
        """Returns whether the disk is mounted. Unlike `Path.is_mount`, this works after a power cut."""
        end = f"/{self.path.parent.name}/{self.path.name}"
        return any(line.split()[1].endswith(end) for line in pathlib.Path("/proc/self/mounts").read_text().splitlines())

    def cut_power(self) -> None:
        """Simulates a power cut. Unsynced data is lost, and every access fails until the disk is mounted again."""
        folder = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(folder, SHUTDOWN, WITHOUT_FLUSH)
        finally:
            os.close(folder)

    def fill(self, left_percent: int) -> None:
        """Fills the disk until `left_percent` is free, or less if other programs write at the same time."""
        left = os.statvfs(self.path).f_blocks * left_percent // 100
        size = 0
        with open(self.ballast, "wb") as file:
            for chunk in (16 << 20, 1 << 20, 64 << 10, 4 << 10):
                with contextlib.suppress(DiskIsFull):
                    while self.free_bytes() - chunk >= left * BLOCK_BYTES:
                        allocate(file.fileno(), size, chunk)
                        size += chunk

    def free_bytes(self) -> int:
        return os.statvfs(self.path).f_bavail * BLOCK_BYTES

    def make_room(self) -> None:
        self.ballast.unlink()


class DiskIsFull(Exception):
    """Raised when an allocation fails with ENOSPC."""


def allocate(file: int, offset: int, length: int) -> None:
    try:
        os.posix_fallocate(file, offset, length)
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
        raise DiskIsFull from error


class ControlWriter:
    """The experimental control: appends numbers to a file on a separate disk, and syncs after each one.

    Any data that it loses is a measurement error of the test, not a bug in weft.
    """

    def __init__(self, folder: pathlib.Path, file_system: str) -> None:
        self.disk = LoopDisk(folder, "control", file_system)
        self.count = folder / "control.count"
        self.runs = 0
        self.process: asyncio.subprocess.Process | None = None

    @property
    def file(self) -> pathlib.Path:
        return self.disk.path / f"run-{self.runs}"

    async def start(self, has_syncs: bool = True) -> None:
        self.file.unlink(missing_ok=True)
        self.runs += 1
        self.count.write_bytes(bytes(8))
        command = [sys.executable, __file__, "append", str(self.file), str(self.count)]
        if not has_syncs:
            command = without_syncs(command)
        self.process = await asyncio.create_subprocess_exec(*command, stderr=subprocess.DEVNULL, start_new_session=True)

    async def kill(self) -> None:
        if self.process:
            await kill_process(self.process)

    def appended(self) -> int:
        return int.from_bytes(self.count.read_bytes(), "little")

    def kept(self) -> int:
        """Returns the count of consecutive correct numbers at the start of the file."""
        data = self.file.read_bytes() if self.file.exists() else b""
        numbers = (int.from_bytes(data[at : at + 8], "little") for at in range(0, len(data) - 7, 8))
        return sum(1 for _ in itertools.takewhile(lambda pair: pair[0] == pair[1], zip(numbers, itertools.count(1))))


def append(file: str, count: str) -> None:
    """Appends and syncs numbers until the process is killed or its disk loses power."""
    out = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    os.fsync(os.open(os.path.dirname(file), os.O_RDONLY))
    counted = os.open(count, os.O_WRONLY)
    for number in itertools.count(1):
        data = number.to_bytes(8, "little")
        os.write(out, data)
        os.fdatasync(out)
        os.pwrite(counted, data, 0)


def without_syncs(command: list[str]) -> list[str]:
    return [sys.executable, __file__, "without-syncs", *command]


class FilterInstruction(ctypes.Structure):
    _fields_ = (
        ("code", ctypes.c_uint16),
        ("jump", ctypes.c_uint8),
        ("otherwise", ctypes.c_uint8),
        ("value", ctypes.c_uint32),
    )


class FilterProgram(ctypes.Structure):
    _fields_ = (("length", ctypes.c_uint16), ("instructions", ctypes.POINTER(FilterInstruction)))


def ignore_syncs() -> None:
    """Installs a seccomp filter that turns syncs of this process and its children into successful no-ops.

    A preloaded library such as libeatmydata would only affect calls through libc, and weft's Raft log makes
    system calls directly.
    """
    calls = SYNC_CALLS[platform.machine()]
    jumps = [(JUMP_IF_EQUAL, len(calls) - place, 0, call) for place, call in enumerate(calls)]
    lines = [(LOAD, 0, 0, 0), *jumps, (RETURN, 0, 0, ALLOW), (RETURN, 0, 0, SUCCEED)]
    program = FilterProgram(len(lines), (FilterInstruction * len(lines))(*lines))
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) or libc.prctl(
        PR_SET_SECCOMP, SECCOMP_MODE_FILTER, ctypes.byref(program)
    ):
        raise OSError(ctypes.get_errno(), "cannot filter system calls")


def main(arguments: list[str]) -> None:
    match arguments:
        case ["append", file, count]:
            append(file, count)
        case ["without-syncs", program, *rest]:
            ignore_syncs()
            os.execvp(program, [program, *rest])
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main(sys.argv[1:])
