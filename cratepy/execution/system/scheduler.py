"""Provides sys.scheduler and sys.memory, which show how this node's threads and memory are shared."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.roles import Access
from cratepy.resources.caches import COUNTERS
from cratepy.resources.memory import LEDGER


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
                "running": usage.account.running,
                "waiting": usage.account.waiting,
                "started_count": usage.account.started,
                "deferred_count": usage.account.deferred,
                "abandoned_count": usage.account.abandoned,
                "waited_seconds": usage.account.waited_s,
                "last_deferral": usage.account.last_deferral or None,
            }


def _memory(view: SystemView) -> Iterator[Row]:
    """Yield a row for the whole process, one for the promises, and one for each use of memory."""
    local = view.local
    caches = [counters for name, counters in COUNTERS.items() if name.unit == "bytes"]
    entries: list[tuple[str, int | None, int]] = [
        ("total", LEDGER.measure_use(), LEDGER.limit_bytes),
        ("promised", LEDGER.promised_bytes, LEDGER.limit_bytes),
        ("caches", sum(cache.size for cache in caches), sum(cache.size_limit for cache in caches)),
        *local.memory_uses(),
    ]
    entries += [(use.value, account.reserved_bytes, account.capacity_bytes) for use, account in LEDGER.accounts.items()]
    for name, used_bytes, limit_bytes in entries:
        yield {
            "node": {"id": local.node_id, "name": None if local.node is None else local.node.name},
            "account": name,
            "used_bytes": used_bytes,
            "limit_bytes": limit_bytes,
            "pressure": None if used_bytes is None else used_bytes / limit_bytes if limit_bytes else 0.0,
        }


PROVIDERS: Final[Mapping[str, Provider]] = {"memory": _memory, "scheduler": _scheduler}
