"""Notes the sockets of this machine to which calls could not connect. They may be meant for the caller's machine, where
local workers would have reached them, and libraries often hide that error."""

from __future__ import annotations

from typing import Any, Callable, List

from pytasks._base import patches

MAX_MISSED = 20  # for one task
LOOPBACK = ("localhost", "127.0.0.1", "0.0.0.0", "", "::1", "::")


class Sockets:
    def __init__(self) -> None:
        self.missed: List[Any] = []  # paths, and pairs of a host and a port
        patches.wrap_on_import("socket", "socket.connect", self.connect)

    def connect(self, real: Callable[[Any, Any], None], sock: Any, address: Any) -> None:
        try:
            real(sock, address)
        except (ConnectionRefusedError, FileNotFoundError, PermissionError):
            is_local = type(address) in (str, bytes) or type(address) is tuple and address[0] in LOOPBACK
            if is_local and address not in self.missed and len(self.missed) < MAX_MISSED:
                self.missed.append(address)
            raise
        # The call may have waited for a server of its own, or have tried another form of the address.
        self.missed = [other for other in self.missed if place_of(other) != place_of(address)]

    def take(self) -> List[Any]:
        missed, self.missed = self.missed, []
        return missed


def place_of(address: Any) -> Any:
    return address[1:2] if type(address) is tuple else address
