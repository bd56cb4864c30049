"""Defines the record that makes a table a materialized view: its query, its owner and the state of its refreshes.

A materialized view is an ordinary table whose definition has this record. It refers to the relations that it reads by
name, so a table that is swapped in is read from then on. Renaming such a relation changes the record.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.rollups import RollupProgress
from cratepy.support.stored_times import find_age_ms

#: The name under which the statements of a refresh read and write the view's rows. No other session can use it.
MAINTAINED: Final = RelationName("sys", "maintained_view")
#: The name under which a refresh reads the rows that it is to write to a rollup.
RECOMPUTED: Final = RelationName("sys", "recomputed_groups")


class SourceReference(msgspec.Struct, frozen=True, gc=False):
    """A place where a view's query names a relation.

    ``alias`` is the name by which the query calls the relation, or empty if the query's text goes on with an alias.
    """

    name: RelationName
    alias: str

    @property
    def sql(self) -> str:
        """The relation's qualified name, with an alias if it has been renamed since the query was written."""
        text = quoted_name(self.name.schema, self.name.name)
        return text if self.alias in ("", self.name.name) else f"{text} AS {quoted_name(self.alias)}"


class ViewSource(msgspec.Struct, frozen=True, gc=False):
    """A table, view or foreign table that a view's query names.

    For a table, ``columns`` are those that the query reads. For another relation, they are all that it had when the
    view was created, or none in a view of an earlier version.
    """

    name: RelationName
    columns: tuple[str, ...] = ()


class RefreshClaim(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """The exclusive right of one process to refresh a view. A refresh that has lost its claim cannot finish."""

    id: str
    #: The ephemeral id of the node process that runs the refresh.
    process_id: str
    started_ms: int
    #: The hidden table that replaces the view's rows at the end. It is empty if the refresh writes to the view itself.
    staging_uuid: str = ""
    #: True for the refresh of CREATE MATERIALIZED VIEW. If it fails, the view is dropped.
    is_creation: bool = False


class MaterializedView(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The query of a materialized view, and the outcome of its refreshes."""

    #: The text of the query, split at the names of the relations that it reads.
    query: tuple[str | SourceReference, ...]
    sources: tuple[ViewSource, ...]
    #: The names of the query's columns when the view was created. A ``*`` may stand for more columns later.
    output_names: tuple[str, ...]
    #: The user with whose privileges the query runs.
    owner: str
    #: The search path and the session settings, such as the time zone, under which the view was created.
    search_path: tuple[str, ...]
    settings: dict[str, bool | int | float | str | None] = {}
    #: True if the query rounds and compares times as PostgreSQL does. One of an earlier version cuts digits off.
    has_exact_times: bool = False
    #: True if the query writes times and numerics as text as PostgreSQL does. A rollup of an earlier version keeps its
    #: texts, because its stored columns are named after its expressions.
    has_postgres_output: bool = False
    #: True for a rollup whose query means what it does outside the view, whatever the two fields above say. One of an
    #: earlier version reads undeclared keys as integers or characters, and has stored those results
    #: (docs/architecture/engine.md#comparing-values).
    has_exact_values: bool = False
    #: False if the view cannot be read, because it has not been filled yet or was refreshed WITH NO DATA.
    is_populated: bool = False
    claim: RefreshClaim | None = None
    #: The start and the duration of the last successful refresh. The view has all writes from before its start.
    refreshed_ms: int | None = None
    duration_ms: int | None = None
    #: The error of the last refresh and the time of the failure. A successful refresh clears them.
    error: str = ""
    failed_ms: int | None = None
    #: The last thing that happened to a source of the view because the view's owner had no privilege to prevent it.
    notice: str = ""
    #: Set if the view is maintained incrementally. Otherwise the reason says why it is not.
    rollup: RollupProgress | None = None
    not_incremental_reason: str = ""
    #: False for a rollup with a join or with a kind of bucket that earlier versions lack. Whatever a rollup joins, the
    #: first of its sources is the one that it aggregates.
    is_plain_rollup: bool = True

    @property
    def sql(self) -> str:
        """The text of the query, with the current names of the relations that it reads."""
        return "".join(part if isinstance(part, str) else part.sql for part in self.query)

    def compute_lag_ms(self, now_ms: int) -> int | None:
        """Return the age of the oldest write that the stored rows may lack, or None if it is not known."""
        return find_age_ms(self.refreshed_ms, now_ms)

    def prepare_for_restore(self, new_names: Mapping[RelationName, RelationName], owner: str) -> MaterializedView:
        """Return the record of the view as it is restored for ``owner``, with the relations in ``new_names``."""
        return replace(self.rename_sources(new_names), owner=owner, rollup=self.rollup and self.rollup.after_restore())

    def rename_sources(self, new_names: Mapping[RelationName, RelationName]) -> MaterializedView:
        """Return the record with the relations that the query reads under their new names."""
        query = (
            part if isinstance(part, str) else replace(part, name=new_names.get(part.name, part.name))
            for part in self.query
        )
        sources = (replace(source, name=new_names.get(source.name, source.name)) for source in self.sources)
        return replace(self, query=tuple(query), sources=tuple(sources))
