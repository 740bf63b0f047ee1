"""Simulated machines: network namespaces that are connected to one bridge."""

import subprocess

BRIDGE = "lan"


def shell(script: str, *prefix: str) -> None:
    subprocess.run([*prefix, "sh", "-ec", script], check=True)


def create_lan(address: str) -> None:
    """Creates the bridge, on which the test itself has `address`."""
    # Without a fixed MAC address, the bridge would change its address whenever a machine is added.
    shell(
        f"ip link add name {BRIDGE} address 02:00:00:00:00:01 type bridge;"
        f" ip address add {address}/24 dev {BRIDGE}; ip link set {BRIDGE} up"
    )


class NetworkNamespace:
    """A network namespace whose `eth0` has `address`. Commands that begin with `prefix` run in the namespace."""

    def __init__(self, address: str) -> None:
        holder = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec sleep infinity"], stdout=subprocess.PIPE)
        # The shell prints an empty line once the namespace exists.
        holder.stdout.readline()
        self.path = f"/proc/{holder.pid}/ns/net"
        self.prefix = ["nsenter", f"--net={self.path}"]
        link = f"link{holder.pid}"
        shell(f"ip link add name {link} type veth peer name eth0 netns {holder.pid}")
        shell(f"ip link set {link} master {BRIDGE} up")
        shell(f"ip link set lo up; ip address add {address}/24 dev eth0; ip link set eth0 up", *self.prefix)
