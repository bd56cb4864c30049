"""Implements the system information functions and the simple PostgreSQL catalog helpers.

They follow CrateDB's scalar.systeminformation and PostgreSQL's catalog functions. Session values come from the
statement's context. Definitions that are not available to a function are NULL, as in CrateDB.
"""

from __future__ import annotations

import base64
import re
import uuid
from collections.abc import Callable
from itertools import accumulate
from typing import Any, Final

from cratepy import CRATEDB_VERSION, __version__
from cratepy.errors import SettingUnknown, SQLParseError, UnsupportedFeature
from cratepy.functions.signatures import Declaration, Volatility, signatures
from cratepy.model.catalog.names import CATALOG_NAME, DEFAULT_SCHEMA, SUPERUSER
from cratepy.model.catalog.oids import schema_oid
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.settings.session_settings import (
    CRATEDB,
    DEFINITIONS,
    DUMP_SNAPSHOT,
    IS_SUPERUSER,
    SERVER_VERSION,
    SESSION_AUTHORIZATION,
    SILENT_SETTINGS,
    VERSION_STYLE,
)
from cratepy.runtime.clock import SystemClock
from cratepy.types.data_types import DataType
from cratepy.types.pg_names import type_name
from cratepy.types.temporal import TICKS_PER_MILLISECOND

#: PostgreSQL's numbers of encodings.
_ENCODINGS: Final = {0: "SQL_ASCII", 6: "UTF8"}
_ENCODING_NUMBERS: Final = {"SQL_ASCII": 0, "UTF8": 6}
_SIZES: Final = ("bytes", "kB", "MB", "GB", "TB", "PB")
#: The owner's privileges for each kind of object, keyed as in ``acldefault``.
_OWNER_PRIVILEGES: Final = {"r": "arwdDxt", "s": "rwU", "n": "UC", "d": "CTc", "f": "X", "t": "C"}
_SIZE_STEP: Final = 10 * 1024
_CLOCK: Final = SystemClock()


def _version(context: Any) -> str:
    """Return the version string.

    For PostgreSQL clients it starts with "PostgreSQL", because some read only the start. Some of CrateDB's tools
    do the same, and need ``version_style``.
    """
    # Drivers look for "PostgreSQL <number>" to decide which catalog queries to use.
    postgres = f"PostgreSQL {_current_setting(context, SERVER_VERSION)}"
    if context.settings.get(VERSION_STYLE) == CRATEDB:
        return f"CrateDB {CRATEDB_VERSION} (CratePy {__version__}, {postgres} compatible)"
    version = f"CratePy {__version__} (CrateDB {CRATEDB_VERSION}, {postgres} compatible)"
    return f"{postgres} on {version}" if context.backend_pid > 0 else version


def _export_snapshot(context: Any) -> str:
    """Return the text by which the workers of a parallel dump join it. Raises UnsupportedFeature in other sessions."""
    if (snapshot := context.settings.get(DUMP_SNAPSHOT)) is None:
        raise UnsupportedFeature("pg_export_snapshot() is supported only in the sessions of pg_dump")
    return str(snapshot)


def _acl_default(kind: str, _owner: int) -> list[str]:
    """Implement ``acldefault``: return the default ACL for a kind of object. The owner is always the superuser."""
    return [f"{SUPERUSER}={_OWNER_PRIVILEGES.get(kind, 'U')}/{SUPERUSER}"]


def _current_schemas(context: Any, with_implicit: bool) -> list[str]:
    """Return the search path without temporary schemas, with ``pg_catalog`` first if ``with_implicit``.

    Otherwise ``pg_catalog`` is left out, even if the search path names it.
    """
    path = [schema for schema in context.search_path if schema != "pg_catalog" and not is_temporary(schema)]
    return ["pg_catalog", *path] if with_implicit else path


def _current_schema(context: Any) -> str:
    return next(iter(_current_schemas(context, with_implicit=False)), DEFAULT_SCHEMA)


def _session_user(context: Any) -> str:
    """Return the user who has taken the current role. The settings name that user only after SET ROLE."""
    return str(context.settings.get(SESSION_AUTHORIZATION, context.user))


def _current_setting(context: Any, name: str, missing_ok: bool = False) -> str | None:
    """Return a session setting's value. An unknown name gives None if ``missing_ok``, or else an error."""
    name = name.lower()
    if name == SESSION_AUTHORIZATION:
        return _session_user(context)
    if name == IS_SUPERUSER:
        return "on" if context.user == SUPERUSER else "off"
    if name in context.settings:
        return str(context.settings[name])
    if name == "search_path":
        return ", ".join(_current_schemas(context, with_implicit=False))
    if name in DEFINITIONS:
        return DEFINITIONS[name].default
    if name in SILENT_SETTINGS:
        return SILENT_SETTINGS[name].default
    if not missing_ok:
        raise SettingUnknown(f"Unrecognised Setting: {name}")
    return None


def _set_config(context: Any, name: str | None, value: str | None, is_local: bool | None) -> str | None:
    """Record a change of a session setting in the statement context, and return the new value.

    The change is neither validated nor applied here. A NULL value resets the setting.
    """
    if name is None:
        return None
    context.written_settings[name.lower()] = value, bool(is_local)
    return value


def _pretty_size(size: int) -> str:
    """Format a number of bytes with a unit, as ``pg_size_pretty`` does."""
    magnitude, unit = abs(size), 0
    while magnitude >= _SIZE_STEP and unit + 1 < len(_SIZES):
        magnitude = (magnitude + 512) // 1024
        unit += 1
    return f"{'-' if size < 0 else ''}{magnitude} {_SIZES[unit]}"


def _typeof_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[[Any], str]:
    """Return the row function of ``pg_typeof``, which gives the name of its argument's type."""
    name = type_name(arguments[0])
    return lambda _value: name


def _check_sleep_argument(seconds: float) -> None:
    """Validate the argument of pg_sleep for one row, without sleeping.

    The statement sleeps once, before its query runs (``execution.distributed.pg_sleep``).
    """
    if seconds < 0:
        raise SQLParseError("timeout value is negative")


def _random_text_id() -> str:
    """Return a random id of 20 base64url characters, which encode 15 bytes."""
    return base64.urlsafe_b64encode(uuid.UUID(_CLOCK.new_id()).bytes[:15]).decode()


def _declare_with_context(
    name: str, types: str, row: Callable[..., Any], *, aliases: tuple[str, ...] = ()
) -> Declaration:
    """Declare a stable SQL function whose implementation ``row`` gets the statement context first.

    ``types`` holds signatures separated by "; ".
    """
    return Declaration(
        name=name,
        aliases=aliases,
        signatures=signatures(*types.split("; ")),
        row=row,
        takes_context=True,
        volatility=Volatility.STABLE,
    )


def _declare(name: str, types: str, row: Callable[..., Any], *, takes_null: bool = False) -> Declaration:
    """Declare an immutable function that needs no context."""
    return Declaration(name=name, signatures=signatures(*types.split("; ")), row=row, takes_null=takes_null)


def _get_expr(text: str, _oid: int, is_pretty: bool = False) -> str:
    """Return the SQL that a catalog holds. Pretty SQL has no outer parentheses, unless they keep a comment in it."""
    if not is_pretty or not text.startswith("(") or not text.endswith(")") or text.startswith("(/*"):
        return text
    signs = re.sub(r"""'[^']*'|"[^"]*"|[^()]""", "", text)
    return text[1:-1] if all(accumulate(1 if sign == "(" else -1 for sign in signs[:-1])) else text


def _null(*_arguments: Any) -> None:
    return None


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    _declare_with_context("version", "-> text", _version),
    _declare_with_context("current_user", "-> text", lambda context: context.user, aliases=("user", "current_role")),
    _declare_with_context("session_user", "-> text", _session_user),
    _declare_with_context("current_schema", "-> text", _current_schema),
    _declare_with_context("current_schemas", "boolean -> text[]", _current_schemas),
    _declare("current_database", "-> text", lambda: CATALOG_NAME),
    _declare("current_catalog", "-> text", lambda: CATALOG_NAME),
    _declare_with_context("current_setting", "text -> text; text,boolean -> text", _current_setting),
    Declaration(
        name="set_config",
        signatures=signatures("text,text,boolean -> text"),
        row=_set_config,
        takes_null=True,
        takes_context=True,
        volatility=Volatility.VOLATILE,
        has_side_effect=True,
    ),
    _declare_with_context("pg_backend_pid", "-> integer", lambda context: context.backend_pid),
    _declare_with_context(
        "pg_postmaster_start_time", "-> timestamptz", lambda context: context.now_ms * TICKS_PER_MILLISECOND
    ),
    _declare_with_context("pg_export_snapshot", "-> text", _export_snapshot),
    _declare_with_context("pg_is_in_recovery", "-> boolean", lambda _context: False),
    _declare_with_context("txid_current", "-> bigint", lambda context: context.transaction_start_ms or context.now_ms),
    _declare("acldefault", "text,integer -> text[]", _acl_default),
    _declare("pg_current_wal_lsn", "-> text", _null),
    _declare("getdatabaseencoding", "-> text", lambda: "UTF8"),
    _declare_with_context(
        "pg_client_encoding", "-> text", lambda context: _current_setting(context, "client_encoding")
    ),
    _declare("pg_encoding_to_char", "integer -> text", lambda number: _ENCODINGS.get(number)),
    _declare("pg_get_expr", "text,integer -> text; text,integer,boolean -> text", _get_expr),
    _declare("pg_get_partkeydef", "integer -> text", _null),
    _declare("pg_get_statisticsobjdef_columns", "integer -> text", _null),
    _declare("pg_get_triggerdef", "integer -> text; integer,boolean -> text", _null),
    _declare("pg_get_ruledef", "integer -> text; integer,boolean -> text", _null),
    _declare("shobj_description", "integer,text -> text", _null),
    *(
        _declare(f"pg_{kind}_is_visible", "integer -> boolean", lambda _oid: True)
        for kind in (
            "operator",
            "opclass",
            "opfamily",
            "collation",
            "conversion",
            "statistics_obj",
            "ts_config",
            "ts_dict",
            "ts_parser",
            "ts_template",
        )
    ),
    _declare("pg_tablespace_location", "integer -> text", lambda _oid: ""),
    _declare("pg_get_functiondef", "integer -> text", _null),
    _declare("pg_get_function_sqlbody", "integer -> text", _null),
    _declare("pg_get_partition_constraintdef", "integer -> text", _null),
    _declare("pg_get_statisticsobjdef", "integer -> text", _null),
    _declare("pg_advisory_unlock_all", "-> text", _null),
    _declare("pg_tablespace_size", "integer -> bigint; text -> bigint", lambda _name: 0),
    _declare("pg_indexes_size", "integer -> bigint", lambda _oid: 0),
    _declare_with_context(
        "pg_my_temp_schema",
        "-> integer",
        lambda context: next(map(schema_oid, filter(is_temporary, context.search_path)), 0),
    ),
    _declare(
        "pg_char_to_encoding", "text -> integer", lambda name: _ENCODING_NUMBERS.get(name.upper().replace("-", ""), -1)
    ),
    _declare("pg_relation_is_publishable", "integer -> boolean", lambda _oid: False),
    _declare("pg_size_pretty", "bigint -> text", _pretty_size),
    Declaration(name="pg_typeof", signatures=signatures("V -> text"), row_of=_typeof_row, takes_null=True),
    Declaration(
        name="pg_sleep",
        signatures=signatures("double -> boolean"),
        row=_check_sleep_argument,
        volatility=Volatility.VOLATILE,
    ),
    Declaration(
        name="gen_random_text_uuid",
        signatures=signatures("-> text"),
        row=_random_text_id,
        volatility=Volatility.VOLATILE,
    ),
    Declaration(
        name="gen_random_uuid",
        signatures=signatures("-> uuid"),
        row=_CLOCK.new_id,
        volatility=Volatility.VOLATILE,
    ),
)
