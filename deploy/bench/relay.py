"""A link that delays each packet, for kernels without netem. Needs root.

Usage: relay.py SECONDS NAMESPACE NAMESPACE. Each network namespace gets the device eth0.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

from hosts import set_namespace

# From linux/if_tun.h. With the offloads, TCP passes 64 KiB at a time, so the relay needs little CPU.
TUNSETIFF, TUNSETOFFLOAD = 0x400454CA, 0x400454D0
IFF_TUN, IFF_NO_PI, IFF_VNET_HDR = 0x1, 0x1000, 0x4000
TUN_F_CSUM, TUN_F_TSO4 = 0x1, 0x2
LARGEST_PACKET = 1 << 17


def open_device(namespace: str) -> int:
    with open(namespace) as file:
        set_namespace(file.fileno())
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"eth0", IFF_TUN | IFF_NO_PI | IFF_VNET_HDR))
    fcntl.ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4)
    return device


def relay(delay: float, one: int, other: int) -> None:
    opposite = {one: other, other: one}
    travelling: deque[tuple[float, int, bytes]] = deque()  # the windows of TCP limit its size
    while True:
        now = time.monotonic()
        while travelling and travelling[0][0] <= now:
            _, device, packet = travelling.popleft()
            try:
                os.write(device, packet)
            except OSError:  # the device is not up yet
                pass
        readable, _, _ = select.select(list(opposite), [], [], travelling[0][0] - now if travelling else None)
        for device in readable:
            travelling.append((time.monotonic() + delay, opposite[device], os.read(device, LARGEST_PACKET)))


if __name__ == "__main__":
    os.nice(-15)  # busy nodes must not make the link slower
    relay(float(sys.argv[1]), *map(open_device, sys.argv[2:]))
