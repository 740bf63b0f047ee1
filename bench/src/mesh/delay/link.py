"""Connects two new tun devices, and delays each packet between them: python3 link.py DEVICE DEVICE SECONDS

This script replaces netem, which some kernels lack. It is in Python because creating a tun device in Rust needs
unsafe code.
"""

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

# Queue of packets with their delivery times. The TCP window limits its length.
PacketQueue = queue.SimpleQueue[tuple[float, bytes]]


def create_device(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(
        device, TUNSETIFF, struct.pack("16sH", name.encode(), IFF_TUN | IFF_NO_PI | IFF_VNET_HDR).ljust(40, b"\0")
    )
    # Segmentation offload allows packets of up to 64 KiB, which keeps this script from becoming the bottleneck.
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
        # Writes fail until the device is up.
        with contextlib.suppress(OSError):
            os.write(device, packet)


def main() -> None:
    devices = [create_device(name) for name in sys.argv[1:3]]
    for source, destination in (devices, devices[::-1]):
        packets = PacketQueue()
        threading.Thread(target=receive, args=(source, packets, float(sys.argv[3]))).start()
        threading.Thread(target=deliver, args=(destination, packets)).start()


main()
