"""Replaces the names of repositories, snapshot policies and subscriptions by numbers for users who may not read them.

Checks and metrics use the same numbers.
"""

from __future__ import annotations

from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.state import ClusterState


class ShownNames:
    """The names that one user gets. A name is hidden unless the user may read a system table that lists it."""

    def __init__(self, state: ClusterState, user: str) -> None:
        access = Access(state.roles, user)
        repositories = {*state.repositories, *(policy.repository for policy in state.snapshot_policies.values())}
        self._stand_ins = {
            kind: {name: f"#{number}" for number, name in enumerate(sorted(names), 1)}
            for kind, names, tables in (
                ("repository", repositories, ("repositories", "backups")),
                ("policy", set(state.snapshot_policies), ("snapshot_policies",)),
                ("subscription", set(state.subscriptions), ("subscriptions",)),
            )
            if not any(access.may("DQL", "sys", table) for table in tables)
        }

    def show(self, kind: str, name: str) -> str:
        """Return the name, or its number if this kind of name is hidden. A dropped object has the number 0."""
        return self._stand_ins[kind].get(name, "#0") if kind in self._stand_ins else name
