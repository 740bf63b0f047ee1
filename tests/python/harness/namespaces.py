"""A network and processes of a test's own, which end with it."""

import fcntl
import os
import shutil
import socket
import struct
import subprocess
import sys

INSIDE = "WEFT_TEST_INSIDE_NAMESPACES"
SET_INTERFACE_FLAGS, UP_AND_RUNNING = 0x8914, 0x1 | 0x40


def unshare(keep_root: bool = False) -> list[str]:
    """The prefix of a command that gets such namespaces. Ends the test if this machine has none.

    `keep_root`: root gets no user namespace, in which it could not become another user."""
    user = [] if keep_root and os.getuid() == 0 else ["--user", "--map-root-user"]
    command = ["unshare", *user, "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if not shutil.which("unshare") or subprocess.run([*command, "true"], check=False).returncode:
        sys.exit("cannot run here: no network namespaces (they need util-linux, and root or user namespaces)")
    return command


def raise_loopback() -> None:
    """In a new network namespace, loopback is down."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        fcntl.ioctl(sock, SET_INTERFACE_FLAGS, struct.pack("16sh14x", b"lo", UP_AND_RUNNING))


def in_own_network() -> bool:
    """Starts this program again in such namespaces, and returns only there: whether its user is really root."""
    if INSIDE not in os.environ:
        os.environ[INSIDE] = str(os.getuid())
        # The first process inherits the orphans. A shell notices when they end; Patroni waits for that.
        first = ["sh", "-c", '"$0" "$@" & wait $!']
        os.execvp("unshare", [*unshare(keep_root=True), *first, sys.executable, *sys.orig_argv[1:]])
    raise_loopback()
    return os.environ[INSIDE] == "0"
