"""Hosts with slow or long links, and OpenSSH between them. They are network namespaces, which need root."""

from __future__ import annotations

import contextlib
import ctypes
import os
import socket
import sys
from typing import Iterator

from harness import HERE, Failure, Processes

# sshd gets its own /run and accounts, so that it neither changes this machine nor reads the settings of its users.
SSHD = """mount -n -t tmpfs -o mode=755 tmpfs /run; mkdir /run/sshd; mount -n --bind "$HOME/passwd" /etc/passwd
exec /usr/sbin/sshd -D -e -f /dev/null -h "$HOME/host" -o "AuthorizedKeysFile $HOME/user.pub" -o StrictModes=no \
    -o PidFile=none -o AuthenticationMethods=publickey"""


class Host:
    """A network namespace that ends with the processes."""

    def __init__(self, processes: Processes, number: int) -> None:
        if os.geteuid() != 0:
            raise Failure("network namespaces need root")
        self.processes = processes
        self.ip, self.pid = f"10.0.0.{number}", processes.start(f"host{number}", "unshare", "--net", "cat").pid
        self.namespace = f"/proc/{self.pid}/ns/net"
        processes.wait_for("the host exists", lambda: not os.path.samefile(self.namespace, "/proc/self/ns/net"))
        self.run("ip link set lo up")

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Puts the sockets and the processes that this thread creates on the host. New servers get its address."""
        with open("/proc/self/ns/net") as before, open(self.namespace) as namespace:
            set_namespace(namespace.fileno())
            ip_before, self.processes.ip = self.processes.ip, self.ip
            try:
                yield
            finally:
                self.processes.ip = ip_before
                set_namespace(before.fileno())

    def run(self, *commands: str) -> None:
        with self.entered():
            self.processes.output("sh", "-ec", "\n".join(commands))


def set_namespace(descriptor: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(descriptor, 0) != 0:  # os.setns needs Python 3.12
        raise Failure(f"cannot enter a network namespace: {os.strerror(ctypes.get_errno())}")


def network(processes: Processes, count: int, rate: int) -> list[Host]:
    """Returns hosts on a switch, whose links carry rate Mbit/s in each direction. 0 means no limit.

    This thread stays on the switch until the processes end, so it can reach every host.
    """
    def limit(device: str) -> str:
        return f"tc qdisc add dev {device} root tbf rate {rate}mbit burst 256kb latency 20ms" if rate else ""

    switch, *hosts = (Host(processes, number + 1) for number in range(count + 1))
    processes.enter_context(switch.entered())
    switch.run("ip link add name switch up type bridge", f"ip address add {switch.ip}/24 dev switch")
    for number, host in enumerate(hosts):
        port = f"port{number}"
        switch.run(f"ip link add name {port} up master switch type veth peer name eth0 netns {host.pid}", limit(port))
        host.run(f"ip address add {host.ip}/24 dev eth0", "ip link set eth0 up", limit("eth0"))
    return hosts


def distant_hosts(processes: Processes, round_trip: float) -> tuple[Host, Host]:
    """Returns two hosts that are this many seconds apart. This thread stays on the first until the processes end."""
    near, far = Host(processes, 1), Host(processes, 2)
    processes.enter_context(near.entered())
    netem = f"tc qdisc add dev eth0 root netem delay {round_trip * 500}ms limit 100000"
    try:
        near.run(f"ip link add eth0 type veth peer name eth0 netns {far.pid}", netem)
        far.run(netem)
    except ChildProcessError:
        near.run("ip link delete eth0 || true")
        processes.start("relay", sys.executable, "-B", HERE / "relay.py", round_trip / 2, near.namespace, far.namespace)
    for host in near, far:
        with host.entered():
            processes.wait_for("the link exists", lambda: socket.if_nametoindex("eth0"))
        host.run(f"ip address add {host.ip}/24 dev eth0", "ip link set eth0 txqueuelen 10000 up")
    return near, far


def serve_ssh(processes: Processes, host: Host) -> list[str]:
    """Starts sshd with new keys. Returns the ssh command that logs in, with the folder of the processes as its home."""
    home = processes.folder
    for key in "host", "user":
        processes.output("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", home / key)
    (home / "known_hosts").write_text(f"{host.ip} {(home / 'host.pub').read_text()}")
    (home / "passwd").write_text(f"bench:*:0:0::{home}:/bin/sh\nsshd:*:99:99::/run/sshd:/bin/false\n")
    with host.entered():
        processes.start("sshd", "unshare", "--mount", "sh", "-ec", SSHD)
    processes.wait_for("sshd listens", lambda: processes.enter_context(socket.create_connection((host.ip, 22))))
    return ["ssh", "-F", "/dev/null", "-i", f"{home}/user", "-o", f"UserKnownHostsFile={home}/known_hosts",
            "-o", "BatchMode=yes", f"bench@{host.ip}"]
