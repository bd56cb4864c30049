"""Provides pg_stat_statements and pg_stat_statements_info, by adding up the totals that the nodes have sent.

PostgreSQL's counters of buffers, WAL, planning and JIT are 0 and not NULL, because monitoring tools compute with them.

A *shape* is a statement without its constants, and is identified by ``query_id``
(:mod:`cratepy.execution.statement_totals`).
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from cratepy.execution.statement_totals import ShapeTotals
from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.catalog.oids import DATABASE_OID, role_oid
from cratepy.model.catalog.roles import find_role_id, has_owner
from cratepy.model.catalog.system_tables import STATEMENT_STATISTICS, system_tables
from cratepy.types.data_types import DOUBLE


def _pg_stat_statements(view: SystemView) -> Iterator[Row]:
    """Yield a row for each user and shape. Those of a dropped user are left out, even if the name is used again."""
    roles = view.whole_state.roles
    groups: dict[tuple[str, int], list[ShapeTotals]] = {}
    for node in view.local.statement_totals:
        for totals in node.shapes:
            if has_owner(roles, totals.user) and find_role_id(roles, totals.user) == totals.user_id:
                groups.setdefault((totals.user, totals.query_id), []).append(totals)
    columns = system_tables()[STATEMENT_STATISTICS]
    zeros = {name: 0.0 if kind == DOUBLE else 0 for name, kind in columns if name in view.wanted_columns}
    for parts in groups.values():
        yield {**zeros, **_add_up(parts, is_superuser=view.context.user == SUPERUSER)}


def _add_up(parts: Sequence[ShapeTotals], *, is_superuser: bool) -> Row:
    """Return the row for the totals that several nodes have of one user and shape."""
    first = min(parts, key=lambda part: (part.since_ms, part.text))
    calls, total_s = sum(part.calls for part in parts), sum(part.total_s for part in parts)
    variance = sum(part.squares for part in parts) / calls - (total_s / calls) ** 2
    seconds = {
        "total": total_s,
        "min": min(part.min_s for part in parts),
        "max": max(part.max_s for part in parts),
        "mean": total_s / calls,
        "stddev": math.sqrt(max(variance, 0)),
    }
    # If a view hides rows from the user, the number of rows read would reveal how many there are.
    hides_reads = not is_superuser and any(part.has_hidden_rows for part in parts)
    return {
        "userid": role_oid(first.user),
        "dbid": DATABASE_OID,
        "toplevel": True,
        "queryid": first.query_id,
        "query": first.text,
        "calls": calls,
        # Until PostgreSQL 12, total_exec_time was called total_time.
        **{f"{name}_{suffix}": 1000 * value for name, value in seconds.items() for suffix in ("exec_time", "time")},
        "rows": sum(part.rows for part in parts),
        "rows_read": None if hides_reads else sum(part.rows_read for part in parts),
        "stats_since": first.since_ms,
        "minmax_stats_since": first.since_ms,
    }


def _pg_stat_statements_info(view: SystemView) -> Iterator[Row]:
    nodes = view.local.statement_totals
    yield {
        "dealloc": sum(node.evictions for node in nodes),
        "stats_reset": max((node.reset_ms for node in nodes), default=None),
    }


PROVIDERS: Final[Mapping[str, Provider]] = {
    "pg_stat_statements": _pg_stat_statements,
    "pg_stat_statements_info": _pg_stat_statements_info,
}
