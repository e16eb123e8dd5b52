"""Gives each call in a shared process its own way to the cluster, because each has its own token."""

from __future__ import annotations

from typing import Any

from .login import Renewal
from .nodes import Nodes


class CallNodes(Nodes):
    """A Nodes with a token of its own. Connections, and all that is known about the cluster, belong to another one, so
    a short call does not pay for them."""

    OWN = frozenset(("shared", "token", "renewal"))

    def __init__(self, shared: Nodes) -> None:
        self.shared, self.token, self.renewal = shared, None, Renewal()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.shared, name)

    def __setattr__(self, name: str, value: Any) -> None:
        object.__setattr__(self if name in self.OWN else self.shared, name, value)

    def __del__(self) -> None:  # type: ignore[override]
        """Leaves the connections open for other calls."""
