"""Provides sys.scheduler: whose work runs on this node, who waits, and who was deferred."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.roles import Access


def _scheduler(view: SystemView) -> Iterator[Row]:
    """Yield the user's own rows of ``sys.scheduler``, or with AL those of all users."""
    local, user = view.local, view.context.user
    sees_all = Access(view.whole_state.roles, user).may("AL")
    for usage in local.scheduler():
        if sees_all or usage.user == user:
            yield {
                "node": {"id": local.node_id, "name": None if local.node is None else local.node.name},
                "lane": usage.lane,
                "username": usage.user or None,
                "running": usage.running,
                "waiting": usage.waiting,
                "started_count": usage.started,
                "deferred_count": usage.deferred,
                "abandoned_count": usage.abandoned,
                "waited_seconds": usage.waited_s,
                "last_deferral": usage.last_deferral or None,
            }


PROVIDERS: Final[Mapping[str, Provider]] = {"scheduler": _scheduler}
