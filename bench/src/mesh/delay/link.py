"""Joins two new tun devices, and delays each packet between them: python3 link.py DEVICE DEVICE SECONDS

Not every kernel has netem. This is not in Rust because creating a tun device there needs unsafe code."""

import contextlib
import fcntl
import os
import queue
import struct
import sys
import threading
import time

# From linux/if_tun.h.
TUNSETIFF, TUNSETOFFLOAD = 0x400454CA, 0x400454D0
IFF_TUN, IFF_NO_PI, IFF_VNET_HDR = 0x1, 0x1000, 0x4000
TUN_F_CSUM, TUN_F_TSO4 = 0x1, 0x2
PACKET_BYTES_MAX = 66_000

# Packets, each with the time at which it is due. The windows of TCP bound their number.
PacketQueue = queue.SimpleQueue[tuple[float, bytes]]


def create_device(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(
        device, TUNSETIFF, struct.pack("16sH", name.encode(), IFF_TUN | IFF_NO_PI | IFF_VNET_HDR).ljust(40, b"\0")
    )
    # With segmentation offload a packet has up to 64 KiB, so that this program is not the bottleneck.
    fcntl.ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4)
    return device


def receive(device: int, packets: PacketQueue, delay_seconds: float) -> None:
    while packet := os.read(device, PACKET_BYTES_MAX):
        packets.put((time.monotonic() + delay_seconds, packet))


def deliver(device: int, packets: PacketQueue) -> None:
    while True:
        due, packet = packets.get()
        if (remaining := due - time.monotonic()) > 0:
            time.sleep(remaining)
        # A device refuses packets until it is up.
        with contextlib.suppress(OSError):
            os.write(device, packet)


def main() -> None:
    devices = [create_device(name) for name in sys.argv[1:3]]
    for source, destination in (devices, devices[::-1]):
        packets = PacketQueue()
        threading.Thread(target=receive, args=(source, packets, float(sys.argv[3]))).start()
        threading.Thread(target=deliver, args=(destination, packets)).start()


main()
