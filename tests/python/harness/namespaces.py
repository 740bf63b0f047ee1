"""Runs a test in its own network and PID namespaces, so that its sockets and processes end with it."""

import fcntl
import os
import pathlib
import shutil
import socket
import struct
import subprocess
import sys

INSIDE = "WEFT_TEST_INSIDE_NAMESPACES"
OWN_ROOT = str(pathlib.Path(__file__).resolve().with_name("own-root.sh"))
SET_INTERFACE_FLAGS, UP_AND_RUNNING = 0x8914, 0x1 | 0x40


def unshare(keep_root: bool = False, own_root_disk: bool = False) -> list[str]:
    """Returns a command prefix that creates network and PID namespaces. Exits if this machine cannot create them.

    With `keep_root`, root does not get a user namespace, because it could not switch to another user inside one.
    With `own_root_disk`, the free space of the machine's root file system cannot cause findings in `weft check`.
    """
    user = [] if keep_root and os.getuid() == 0 else ["--user", "--map-root-user"]
    command = ["unshare", *user, "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if not shutil.which("unshare") or subprocess.run([*command, "true"], check=False).returncode:
        sys.exit("cannot run here: no network namespaces (they need util-linux, and root or user namespaces)")
    return [*command, OWN_ROOT] if own_root_disk else command


def raise_loopback() -> None:
    """Brings up the loopback interface, which is down in a new network namespace."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        fcntl.ioctl(sock, SET_INTERFACE_FLAGS, struct.pack("16sh14x", b"lo", UP_AND_RUNNING))


def in_own_network(own_root_disk: bool = False) -> bool:
    """Re-executes this program in new network and PID namespaces, and returns only in that process.

    Returns whether the user is root outside the namespaces. See `unshare` for `own_root_disk`.
    """
    if INSIDE not in os.environ:
        os.environ[INSIDE] = str(os.getuid())
        # PID 1 inherits orphaned processes. It is a shell so that they are reaped, which Patroni waits for.
        first = ["sh", "-c", '"$0" "$@" & wait $!']
        prefix = unshare(keep_root=True, own_root_disk=own_root_disk)
        os.execvp("unshare", [*prefix, *first, sys.executable, *sys.orig_argv[1:]])
    raise_loopback()
    return os.environ[INSIDE] == "0"
