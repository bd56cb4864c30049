"""Describes the INSERT statements that write the rows of agents, and finds their plans by those descriptions.

The text of a statement is written only when it has to be compiled. It is what ``sys.jobs_log`` shows.
"""

from __future__ import annotations

from typing import NamedTuple

from cratepy import limits
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.plan.plans import CompiledStatement
from cratepy.resources.caches import Cache, CacheName
from cratepy.statements.session.session import Session


class Merge(NamedTuple):
    """How the values of a row are set in the stored row that has its key."""

    key: tuple[str, ...]
    assigned: tuple[str, ...]
    #: Those of the assigned columns whose new value always counts, which saves evaluating an expression for each row.
    replaced: frozenset[str]
    #: False if the stored values stay, and only NULLs are filled.
    overwrites: bool
    skips_unchanged: bool


class Insert(NamedTuple):
    """An ``INSERT … VALUES`` with a parameter for each column."""

    table: RelationName
    columns: tuple[str, ...]
    #: What happens to a row whose key exists: it is merged, skipped (True), or fails (False).
    on_conflict: Merge | bool
    #: The columns whose NULLs get their default.
    defaulted: frozenset[str] = frozenset()


class InsertPlans:
    """The compiled statements of all agents of a node, for each user and the current cluster state."""

    def __init__(self) -> None:
        self._compiled: Cache[tuple[Insert, object], CompiledStatement] = Cache(
            CacheName.PLAN_DETAILS, limits.PLAN_CACHE_ENTRIES_MAX
        )

    async def find(self, session: Session, insert: Insert) -> CompiledStatement:
        """Return the statement as the session compiles it. Raises CrateError, for example for a missing privilege."""
        session.check_temporary_relations()
        state, key = session.services.cluster.state, (insert, session.view_key)
        version = state.version, state.master_id
        if (compiled := self._compiled.get(key, version)) is None:
            compiled = await session.compile(_format_insert(insert), is_ingest=True)
            if compiled.is_cacheable and len(insert.columns) <= limits.INGEST_FEW_COLUMNS_MAX:
                self._compiled.put(key, compiled, version)
        return compiled


def _format_insert(insert: Insert) -> str:
    values = ", ".join("DEFAULT" if name in insert.defaulted else "?" for name in insert.columns)
    targets = ", ".join(map(quoted_name, insert.columns))
    text = f"INSERT INTO {quoted_name(insert.table.schema, insert.table.name)} ({targets}) VALUES ({values})"
    if isinstance(insert.on_conflict, Merge):
        return f"{text} ON CONFLICT {_format_merge(insert.on_conflict)}"
    return f"{text} ON CONFLICT DO NOTHING" if insert.on_conflict else text


def _format_merge(merge: Merge) -> str:
    assignment = "{0} = coalesce(excluded.{0}, {0})" if merge.overwrites else "{0} = coalesce({0}, excluded.{0})"
    items = (
        ("{0} = excluded.{0}" if name in merge.replaced else assignment).format(quoted_name(name))
        for name in merge.assigned
    )
    text = f"({', '.join(map(_quote_path, merge.key))}) DO UPDATE SET {', '.join(items)}"
    if merge.skips_unchanged:
        change = "{0} IS DISTINCT FROM excluded.{0}" if merge.overwrites else "{0} IS NULL"
        text += f" WHERE {' OR '.join(change.format(quoted_name(name)) for name in merge.assigned)}"
    return text


def _quote_path(path: str) -> str:
    """Return a column or sub-column of a primary key as SQL text."""
    base = split_path(path)[0]
    return quoted_name(base) + path[len(base) :]
