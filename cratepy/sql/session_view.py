"""Defines the compiler's view of a client session: its user, search path and settings.

The session itself lives in ``server``. A statement is compiled against this immutable view, so the same text, view and
cluster state always give the same plan. The view is part of the plan cache's key.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from cratepy.model.catalog.names import DEFAULT_SEARCH_PATH, RelationName
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.plan.external import FileCall, FileTable
from cratepy.model.plan.routines import Routine
from cratepy.model.settings.session_settings import COMPATIBILITY, POSTGRES, TIME_ZONE
from cratepy.sql.search_words import SearchWords
from cratepy.sql.target import Target
from cratepy.types.time_zones import UTC, TimeZone, session_zone


class SessionView(msgspec.Struct, frozen=True, kw_only=True):
    """The session state that compilation depends on. ``settings`` has only non-default values, by their SQL names."""

    user: str = "crate"
    search_path: tuple[str, ...] = DEFAULT_SEARCH_PATH
    settings: Mapping[str, SettingValue] = {}
    #: True for the internal sessions that serve ``/_blobs``.
    sees_blob_parts: bool = False
    #: True in a read-only transaction. Only statements whose plans are not cached may depend on it.
    is_read_only: bool = False
    #: True for a statement that an ingest endpoint has written. See :class:`Access`.
    is_ingest: bool = False
    #: For the internal session that refreshes a materialized view, the uuid of the table that it fills.
    maintained_uuid: str = ""
    #: False if ``compatibility = postgres`` is to cut the digits of times instead of rounding them. An older
    #: materialized view needs that, because its rows were computed so.
    has_exact_times: bool = True
    #: Conditions in SQL for the rows of some tables, also within views. Rules use them to learn what a view shows.
    table_conditions: Mapping[RelationName, str] = {}
    #: The session's functions in PL/pgSQL, by name. The plans that use one are not cached.
    routines: Mapping[str, Routine] = {}
    #: The files that have been inspected for this statement.
    files: Mapping[FileCall, FileTable] = {}
    #: The indexes and values of the parameters that are texts of ``search`` or options, once the statement is about
    #: to run. A value that is not text is given as JSON.
    search_texts: tuple[tuple[int, str | None], ...] = ()
    #: Set while a plan template is compiled, to record how its plan depends on those texts.
    search_words: SearchWords | None = None
    #: What all nodes of the cluster can run. The plan cache checks it apart from its key.
    target: Target = Target()

    @property
    def zone(self) -> TimeZone | None:
        """The session's time zone, or None for UTC."""
        return session_zone(str(self.settings.get(TIME_ZONE, UTC.name)))

    @property
    def is_postgres(self) -> bool:
        """True if SQL that CrateDB and PostgreSQL understand differently has PostgreSQL's meaning."""
        return self.settings.get(COMPATIBILITY) == POSTGRES

    @property
    def fails_on_unknown_object_key(self) -> bool:
        """True (the default) if reading an undeclared key of a dynamic object is an error:
        ``error_on_unknown_object_key``.
        """
        return self.settings.get("error_on_unknown_object_key", True) is not False
