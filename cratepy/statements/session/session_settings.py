"""Stores the settings of one session, for SET, RESET and SHOW.

It also derives the search path, the statement timeout, and the non-default settings that the compiler and
``StatementContext`` receive. As in CrateDB, unknown names are accepted. They are stored, so that SHOW returns what was
set. The behaviour follows captured output of CrateDB's SessionSettingRegistry.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

import msgspec

from cratepy import POSTGRES_VERSION, limits
from cratepy.errors import SettingsTooLarge, SettingUnknown, UnsupportedFeature, suggest_name
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.names import DEFAULT_SCHEMA, DEFAULT_SEARCH_PATH, PUBLIC_SCHEMA
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.settings.access_paths import CLOSED_PATHS, AccessPath
from cratepy.model.settings.client_encodings import Encoding, find_client_encoding
from cratepy.model.settings.ignored_session_settings import explain_ignored_value
from cratepy.model.settings.session_settings import (
    CLIENT_ENCODING,
    COMPATIBILITY,
    DATABASE,
    DEFAULT_ISOLATION,
    DEFINITIONS,
    DUMP,
    DUMP_MODE,
    HAD_TRANSACTIONS,
    HIGHER_ISOLATION_LEVELS,
    IDLE_BLOCK_TIMEOUT,
    ISOLATION,
    LOCK_TIMEOUT,
    POSTGRES,
    POSTGRES_DEFAULTS,
    POSTGRES_PROFILE,
    PROFILE,
    READ_COMMITTED,
    READ_OWN_WRITES,
    RESTORE,
    ROLE,
    ROLLBACK_AFTER_WRITES,
    SERVER_VERSION,
    SETTINGS,
    SILENT_SETTINGS,
    SQL_DIALECT,
    TIME_ZONE,
    TRANSACTION_READ_ONLY,
    TRANSACTIONS,
    UNENFORCED,
    USER_SQL_SETTINGS,
)
from cratepy.model.settings.session_values import (
    DEFAULT_ZONE_WORDS,
    INTERVAL_STYLE_NAMES,
    TRUE_WORDS,
    check_choice,
    format_value,
    normalize_boolean,
    normalize_value,
    parse_date_style,
    read_timeout_s,
    read_user_settings,
    split_search_path,
)
from cratepy.protocols.postgres.styles import Styles
from cratepy.statements.client_memory import KeptMemory
from cratepy.types.time_zones import UTC, TimeZone, parse_zone_setting, session_zone
from cratepy.types.value_sizes import OBJECT_BYTES, value_bytes

#: Settings one session keeps, known and unknown ones.
SESSION_SETTINGS_MAX: Final = 512
#: Their names and values together, including the values that SET LOCAL hides. Each statement sends them along.
SESSION_SETTINGS_BYTES_MAX: Final = limits.MIB
#: The earlier settings that the savepoints of a transaction block keep.
SAVEPOINT_SETTINGS_BYTES_MAX: Final = 16 * limits.MIB
#: Settings up to this size are a part of what any session takes. Larger ones count against the user's share.
_UNCOUNTED_BYTES: Final = 16 * limits.KIB
#: The characters of a setting's value that a new PostgreSQL session is told. libpq gives up at 30,000 bytes.
REPORTED_SETTING_CHARS_MAX: Final = 7_000
#: pg_dump, and the script that it writes, first empty the search path and then set one of these.
_DUMP_MODE_MARKERS: Final = {"synchronize_seqscans": DUMP, "xmloption": RESTORE}
#: The settings that each dump mode implies. pg_dump locks its tables, but only against changes of the schema.
_DUMP_MODE_SETTINGS: Final = {
    DUMP: {COMPATIBILITY: POSTGRES, UNENFORCED: "notice", TIME_ZONE: UTC.name, "search_path": "pg_catalog"},
    RESTORE: {COMPATIBILITY: POSTGRES},
}
#: The initial values that a saved session keeps. The others come from its user and its request again.
_SAVED_INITIAL: Final[tuple[str, ...]] = (TIME_ZONE, COMPATIBILITY, CLIENT_ENCODING)
#: Stands in a search path for the schema that is named after the current user.
_USER_SCHEMA: Final = "$user"
_DEFAULT_SCHEMAS: Final = (PUBLIC_SCHEMA, DEFAULT_SCHEMA)


class SavedSettings(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """The settings of a session, as a client keeps them between connections. The fields can never change."""

    #: The values to which RESET returns.
    initial: dict[str, str] = {}
    values: dict[str, str] = {}
    #: The values of SET LOCAL. None stands for the default.
    local: dict[str, str | None] = {}


class SettingsSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """The settings at BEGIN or at a savepoint."""

    version: int
    values: Mapping[str, str]
    overridden: Mapping[str, str | None]
    #: True if a ROLLBACK also undoes a plain SET or RESET, as in PostgreSQL.
    undoes_all: bool

    def count_bytes_beyond(self, earlier: SettingsSnapshot | None) -> int:
        """Estimate the memory that this snapshot takes, apart from the values that it shares with an earlier one."""
        if earlier is self:
            return 0
        shared = (
            set() if earlier is None else {*map(id, earlier.values.values()), *map(id, earlier.overridden.values())}
        )
        entries = [*self.values.items(), *self.overridden.items()]
        return OBJECT_BYTES * len(entries) + _count_bytes(entry for entry in entries if id(entry[1]) not in shared)


class SessionSettings:
    """The settings of one session, by lower-case name. Only values that were set are stored."""

    def __init__(self, *, has_styles: bool = False, memory: KeptMemory | None = None) -> None:
        """Create default settings. ``has_styles`` is True if the protocol formats times according to DateStyle and
        IntervalStyle. Large settings are counted in ``memory``.
        """
        self._memory = memory
        self._savepoint_bytes = 0
        self._has_styles = has_styles
        #: The date and interval styles and the time zone of output, or None for the defaults.
        self.styles: Styles | None = None
        #: The time zone, or None if it is UTC.
        self.zone: TimeZone | None = None
        #: The client's encoding, or None if it is UTF-8. A protocol without styles always uses UTF-8.
        self.encoding: Encoding | None = None
        #: Called with the client's encoding after every change of a setting.
        self.on_encoding: Callable[[Encoding | None], None] | None = None
        #: The values that the session started with, from its user and its connection. RESET returns to them.
        self._initial: dict[str, str] = {}
        #: The time zone of the current HTTP request.
        self._request_zone: str | None = None
        self._values: dict[str, str] = {}
        #: The values that SET LOCAL overrides until the transaction block ends. None stands for the default.
        self._overridden: dict[str, str | None] = {}
        #: The schemas of the session's temporary tables. They come first in the search path.
        self.temporary_schemas: tuple[str, ...] = ()
        #: The database of CREATE DATABASE to which the session is confined, if there is one.
        self.database = ""
        #: True if the search path has ``$user``, and the schema that this stands for, if there is one.
        self.has_user_in_path = False
        self._user_schema: str | None = None
        #: Increases with every change, so that derived values can be recomputed.
        self.version = 0
        self.search_path: tuple[str, ...] = DEFAULT_SEARCH_PATH
        self.statement_timeout_s: float | None = None
        self.is_read_only = False
        self.reads_own_writes = True
        self.uses_transactions = False
        #: The isolation level that the client has asked for, if transactions are on and do not provide it.
        self.unmet_isolation = ""
        self.lock_timeout_s: float | None = None
        self.idle_block_timeout_s: float | None = None
        #: True if ``compatibility`` is ``postgres``.
        self.is_postgres = False
        self.has_postgres_profile = False
        self.dump_mode = "off"
        self._has_empty_search_path = False
        #: The values that were set, and those that other settings imply.
        self._effective: dict[str, str] = {}
        self._snapshot: SettingsSnapshot | None = None
        #: The values before the first change of the current request, if its failure is to undo the changes.
        self.before_request: SettingsSnapshot | None = None

    def set(self, name: str, value: Any) -> str | None:
        """Validate and store a setting, and return a notice for the client or None.

        ``value`` is a SQL value, a list of them, or None for DEFAULT. Unknown names are accepted. ``optimizer`` sets
        all ``optimizer_*`` settings.
        """
        name = name.lower()
        if value is None:
            self.reset(name)
            return None
        if len(self._values) >= SESSION_SETTINGS_MAX and name not in self._values:
            raise UnsupportedFeature(f"A session has at most {SESSION_SETTINGS_MAX} settings")
        text = format_value(value)
        notice = None
        if name == "optimizer":
            self._set_optimizer(text)
        elif name == TIME_ZONE and text.lower() in DEFAULT_ZONE_WORDS:
            self._values[name] = self._initial.get(name, UTC.name)
        elif name == "datestyle" and self._has_styles:
            self._values[name] = parse_date_style(text, self._values.get(name, "ISO"))
        elif name == "intervalstyle" and self._has_styles:
            self._values[name] = check_choice(name, text.lower(), INTERVAL_STYLE_NAMES)
        elif name == "intervalstyle" and text.lower() != SILENT_SETTINGS[name].default:
            self._values[name] = text
            notice = f"{name} {text} has no effect: values are written in the style {SILENT_SETTINGS[name].default}"
        else:
            self._values[name] = normalize_value(name, text)
            # Any name is accepted, because clients set many that only PostgreSQL has.
            is_known = name in DEFINITIONS or name in SILENT_SETTINGS
            if warning := self._explain_ignored(name, text):
                notice = WarningText(warning)
            elif not is_known and (suggestion := suggest_name(name, DEFINITIONS)):
                notice = f"{name} is not a known setting and has no effect{suggestion}"
        if name == "search_path":
            self._has_empty_search_path = not text
            if not text and self._values.get(DUMP_MODE) == DUMP:
                # pg_dump empties the path again after it has matched table patterns, and its script repeats the path.
                self._values[name] = _DUMP_MODE_SETTINGS[DUMP][name]
        elif name == DUMP_MODE:
            self._values |= _DUMP_MODE_SETTINGS.get(text, {})
            if text == RESTORE and self.uses_transactions:
                self._values[TRANSACTIONS] = "off"  # A table may be larger than any transaction.
                self._values[HAD_TRANSACTIONS] = "on"
            if text in _DUMP_MODE_SETTINGS:
                self._values.pop(SQL_DIALECT, None)  # The user may have a dialect, but a dump is PostgreSQL's SQL.
        elif name in _DUMP_MODE_MARKERS and self._has_empty_search_path and DUMP_MODE not in self._values:
            had_transactions = self.uses_transactions
            self.set(DUMP_MODE, _DUMP_MODE_MARKERS[name])
            notice = f"This is the start of a dump, so the session now has {COMPATIBILITY} = {POSTGRES}"
            if had_transactions and not self.uses_transactions:
                notice = WarningText(f"This is the start of a dump, so the session now has {TRANSACTIONS} = off")
        self._overridden.pop(name, None)
        self._on_change()
        return notice

    def reserve(self, name: str, value: Any, *, is_local: bool) -> None:
        """Call this before a client changes a setting. Raises SettingsTooLarge or TooManyRequests."""
        if value is None:
            return
        before = self._count_own_bytes()
        size = before + _count_bytes([(name, format_value(value))])
        if name in self._values and (not is_local or name in self._overridden):
            size -= _count_bytes([(name, self._values[name])])
        if size > max(before, SESSION_SETTINGS_BYTES_MAX):
            raise SettingsTooLarge(
                f"The settings of the session would take {size} bytes, more than the limit of "
                f"{SESSION_SETTINGS_BYTES_MAX} bytes"
            )
        self._grow(size + self._savepoint_bytes)

    def count_savepoints(self, size_bytes: int) -> None:
        """Note how much the snapshots of savepoints keep. If that is more than before, it may raise like `reserve`."""
        if size_bytes > SAVEPOINT_SETTINGS_BYTES_MAX:
            raise SettingsTooLarge(
                f"The savepoints would keep {size_bytes} bytes of earlier settings, more than the limit of "
                f"{SAVEPOINT_SETTINGS_BYTES_MAX} bytes. Release some."
            )
        if size_bytes > self._savepoint_bytes:
            self._grow(self._count_own_bytes() + size_bytes)
        self._savepoint_bytes = size_bytes
        self._recount()

    def release_memory(self) -> None:
        """Stop counting the settings, because the session has ended."""
        if self._memory is not None:
            self._memory.hold(0)

    def _count_own_bytes(self) -> int:
        return _count_bytes(self._values.items()) + _count_bytes(self._overridden.items())

    def _grow(self, size_bytes: int) -> None:
        if self._memory is not None and size_bytes > _UNCOUNTED_BYTES:
            self._memory.grow(size_bytes)

    def _recount(self) -> None:
        if self._memory is not None and self._memory.size_bytes:
            self._memory.hold(self._count_own_bytes() + self._savepoint_bytes)

    def apply_user_settings(self, stored: Mapping[str, SettingValue]) -> None:
        """Set the stored settings of a user. Invalid ones are ignored, and so are styles if the protocol has none."""
        for name, value in read_user_settings(stored).items():
            if name != ROLE and (name not in ("datestyle", "intervalstyle") or self._has_styles):
                self.set(name, value)

    @property
    def server_version(self) -> str:
        """The version of PostgreSQL that the session reports, which depends on its profile."""
        return self._effective.get(SERVER_VERSION, POSTGRES_VERSION)

    def list_ignored(self) -> list[str]:
        """Return a warning for each current value that is not obeyed."""
        return [warning for name, text in self._values.items() if (warning := self._explain_ignored(name, text))]

    def _explain_ignored(self, name: str, text: str) -> str | None:
        return explain_ignored_value(name, text, has_transactions=self.uses_transactions)

    def reset_user_sql_settings(self) -> None:
        """Reset the settings that are meant for the SQL of a user, in a session whose statements the server writes.

        The access path ``series_rows`` stays closed, because only such sessions take it.
        """
        closed_paths = self._values.get(CLOSED_PATHS, "").split(", ")
        if "search_path" in self._effective:  # That of a profile also says where an agent's tables belong.
            self._values["search_path"] = self._effective["search_path"]
        for name in sorted(USER_SQL_SETTINGS.intersection(self._values)):
            self._initial.pop(name, None)
            self.reset(name)
        if AccessPath.SERIES_ROWS in closed_paths:
            self.set(CLOSED_PATHS, AccessPath.SERIES_ROWS.value)

    def set_local(self, name: str, value: Any) -> str | None:
        """Change a setting like :meth:`set`, but only until :meth:`end_local` is called."""
        hidden, before = dict(self._overridden), dict(self._values)
        notice = self.set(name, value)
        self._has_empty_search_path &= name.lower() != "search_path"  # A dump empties it for the whole session.
        changed = (key for key in before | self._values if before.get(key) != self._values.get(key))
        self._overridden = {key: before.get(key) for key in changed} | hidden
        self._recount()
        return notice

    def end_local(self) -> None:
        """Restore the values that SET LOCAL has overridden."""
        if self._overridden:
            self._values = {name: text for name, text in (self._values | self._overridden).items() if text is not None}
            self._overridden = {}
            self._on_change()

    def is_lasting(self, name: str) -> bool:
        """Return True if the setting has been given a value that outlasts the transaction block."""
        return self._overridden.get(name, self._values.get(name)) is not None

    def restore_local(self, local: Mapping[str, str | None]) -> None:
        """Replace the values of SET LOCAL by earlier ones, as :meth:`save` has returned them."""
        self.end_local()
        for name in sorted(local, key=lambda name: name != DUMP_MODE):
            self.set_local(name, local[name])

    def take_snapshot(self) -> SettingsSnapshot:
        """Return the current values. Savepoints share one snapshot as long as nothing changes."""
        if self._snapshot is None or self._snapshot.version != self.version:
            self._snapshot = SettingsSnapshot(
                version=self.version,
                values=dict(self._values),
                overridden=dict(self._overridden),
                undoes_all=self.is_postgres or self.uses_transactions,
            )
        return self._snapshot

    def roll_back(self, snapshot: SettingsSnapshot) -> None:
        """Undo SET LOCAL since a snapshot, and also SET and RESET if it has transactions or PostgreSQL's meaning."""
        if snapshot.version == self.version:
            return
        if snapshot.undoes_all:
            self._values, self._overridden = dict(snapshot.values), dict(snapshot.overridden)
            self._has_empty_search_path &= self._values.get("search_path") == ""
            self._on_change()
        else:
            self.restore_local({name: snapshot.values.get(name) for name in snapshot.overridden})

    def save(self) -> SavedSettings:
        """Return the settings in the form that :meth:`restore` takes."""
        lasting = {name: text for name, text in (self._values | self._overridden).items() if text is not None}
        local = {name: text for name in self._overridden if (text := self._values.get(name)) != lasting.get(name)}
        initial = {name: self._initial[name] for name in _SAVED_INITIAL if name in self._initial}
        return SavedSettings(initial=initial, values=lasting, local=local)

    def restore(self, saved: SavedSettings) -> None:
        """Replace all settings with saved ones, which are validated as for SET. Raises CrateError."""
        # Earlier versions left out the values that had been reset.
        saved = msgspec.structs.replace(saved, values=saved.initial | saved.values)
        initial = {name: text for name, text in self._initial.items() if name not in _SAVED_INITIAL}
        self._initial = {}
        for values in (saved.initial, saved.values):
            self.reset(None)
            self.set(DUMP_MODE, values.get(DUMP_MODE))  # It changes other settings, which may have been changed again.
            self._values = {name: text for name, text in self._values.items() if name in values}
            for name, text in values.items():
                if name != DUMP_MODE:
                    self.set(name, text)
            if values is saved.initial:
                initial |= self._values
        self._initial = initial
        self.restore_local(saved.local)
        if self.save() != saved:
            raise UnsupportedFeature("this node gives its settings other values")

    def describe_for_client(self) -> dict[str, str]:
        """Return the settings of whose changes a PostgreSQL client is told, with PostgreSQL's spelling."""
        styles = self.styles or Styles()
        application = self._values.get("application_name", "").partition("\0")[0]
        is_read_only = self._values.get("default_transaction_read_only", "off").lower() in TRUE_WORDS
        return {
            CLIENT_ENCODING: styles.encoding.name if styles.encoding else "UTF8",
            "DateStyle": f"{styles.date}, {styles.order}",
            "IntervalStyle": styles.interval,
            "TimeZone": self._zone_name,
            "application_name": application[:REPORTED_SETTING_CHARS_MAX],
            "default_transaction_read_only": "on" if is_read_only else "off",
        }

    def keep_as_defaults(self) -> None:
        """Make RESET return to the current values, once the session has started."""
        self._initial = dict(self._values)
        self.before_request = None

    def use_request_zone(self, text: str | None) -> None:
        """Override the time zone for an HTTP request, or stop doing so for None. Raise BadRequest if it is unknown."""
        name = None if text is None else parse_zone_setting(text).name
        if name != self._request_zone:
            self._request_zone = name
            self._on_change()

    @contextmanager
    def in_utc(self) -> Iterator[None]:
        """Use UTC for the statements of the block, whatever the zone of the session or the request is."""
        before = self._request_zone
        self.use_request_zone(UTC.name)
        try:
            yield
        finally:
            self.use_request_zone(before)

    @contextmanager
    def with_transactions(self) -> Iterator[None]:
        """Compile the statements of the block for a transaction, whatever the session's setting is."""
        before = self._values
        self._values = before | {TRANSACTIONS: "on"}
        self._on_change()
        try:
            yield
        finally:
            self._values = before
            self._on_change()

    @property
    def _zone_name(self) -> str:
        return self._request_zone or self._effective.get(TIME_ZONE, UTC.name)

    def use_temporary_schemas(self, names: Sequence[str]) -> None:
        """Put the session's temporary schemas first in the search path."""
        self.temporary_schemas = tuple(names)
        self._on_change()

    def use_database(self, name: str) -> None:
        """Confine the session to a database, for which ``public`` and ``doc`` then stand in the search path."""
        self.database = name
        self._on_change()

    def resolve_user_schema(self, user: str, schemas: Collection[str]) -> None:
        """Let ``$user`` in the search path stand for the user's schema, if that is one of the existing schemas.

        Earlier versions created tables in a schema of that very name. While it exists, the name keeps that meaning.
        """
        schema = next((name for name in (_USER_SCHEMA, user) if name in schemas), None)
        if schema != self._user_schema:
            self._user_schema = schema
            self._on_change()

    def _set_optimizer(self, text: str) -> None:
        """Set all ``optimizer_*`` settings to the same boolean value."""
        for definition in SETTINGS:
            if definition.name.startswith("optimizer_"):
                self._values[definition.name] = normalize_boolean(text)

    def reset(self, name: str | None) -> None:
        """Return a setting to the value that the session started with, or all settings if ``name`` is None."""
        known = self._values | self._initial | self._overridden
        if name is None:
            # A block keeps its modes.
            names = [
                key for key in known if key not in (TRANSACTION_READ_ONLY, ISOLATION) or key not in self._overridden
            ]
        elif name.lower() == "optimizer":
            names = [key for key in known if key.startswith("optimizer_")]
        else:
            names = [name.lower()]
        self._has_empty_search_path &= "search_path" not in names
        for key in names:
            self._overridden.pop(key, None)
            if key in self._initial:
                self._values[key] = self._initial[key]
            else:
                self._values.pop(key, None)
        self._on_change()

    def show(self, name: str) -> str | None:
        """Return a setting's value as SHOW prints it, or None if it has none. Raises SettingUnknown."""
        lowered = name.lower()
        if lowered == TIME_ZONE:
            return self._zone_name
        if lowered in self._effective:
            return self._effective[lowered]
        if lowered in DEFINITIONS:
            return DEFINITIONS[lowered].default
        if lowered in SILENT_SETTINGS:
            return SILENT_SETTINGS[lowered].default
        raise SettingUnknown(f"Unknown session setting name '{name}'{suggest_name(name, DEFINITIONS) or '.'}")

    def show_all(self) -> list[tuple[str, str | None, str]]:
        """Return the rows of SHOW ALL: name, value and description."""
        return [
            (
                definition.name,
                self._effective.get(definition.name, definition.default),
                definition.description,
            )
            for definition in SETTINGS
        ]

    @property
    def changed_values(self) -> dict[str, SettingValue]:
        """The settings that differ from their defaults, with booleans and integers converted from strings."""
        found: dict[str, SettingValue] = {}
        for name, text in self._effective.items():
            definition = DEFINITIONS.get(name)
            if definition is not None and text == definition.default:
                continue
            if definition is not None and definition.type == "boolean":
                found[name] = text == "true"
            elif definition is not None and definition.type == "integer":
                found[name] = int(text)
            else:
                found[name] = text
        if self._zone_name != found.get(TIME_ZONE, UTC.name):
            found[TIME_ZONE] = self._zone_name
        if self.database:
            found[DATABASE] = self.database
        return found

    def _on_change(self) -> None:
        """Increase ``version`` and recompute everything that is derived from the settings."""
        self.version += 1
        self._recount()
        self.has_postgres_profile = self._values.get(PROFILE) == POSTGRES
        given = (POSTGRES_PROFILE if self.has_postgres_profile else {}) | self._values
        self.is_postgres = given.get(COMPATIBILITY) == POSTGRES
        self.dump_mode = given.get(DUMP_MODE, "off")
        self._effective = POSTGRES_DEFAULTS | given if self.is_postgres else given
        path = _parse_search_path(given.get("search_path"))
        self.has_user_in_path = _USER_SCHEMA in path
        if self.has_user_in_path:
            path = tuple(filter(None, (self._user_schema if name == _USER_SCHEMA else name for name in path)))
            if path == ("pg_catalog",):
                path = DEFAULT_SEARCH_PATH
        if self.database:
            path = tuple(dict.fromkeys(self.database if name in _DEFAULT_SCHEMAS else name for name in path))
        self.search_path = (*self.temporary_schemas, *path)
        date, _, order = self._values.get("datestyle", "ISO").partition(", ")
        self.zone = session_zone(self._zone_name)
        interval_style = self._values.get("intervalstyle", "postgres")
        self.encoding = find_client_encoding(given.get(CLIENT_ENCODING, "UTF8")) if self._has_styles else None
        if self.on_encoding is not None:
            self.on_encoding(self.encoding)
        is_dump = self.dump_mode == DUMP
        styles = Styles(date, order or "MDY", interval_style, self.zone, self.is_postgres, is_dump, self.encoding)
        self.styles = styles if self._has_styles and styles != Styles() else None
        by_default = self._values.get("default_transaction_read_only", "off")
        self.is_read_only = self._values.get(TRANSACTION_READ_ONLY, by_default).lower() in TRUE_WORDS
        if self.is_read_only:
            self._effective[TRANSACTION_READ_ONLY] = "on"  # Drivers ask for it to find a session that can write.
        self.reads_own_writes = given.get(READ_OWN_WRITES, "on").lower() in TRUE_WORDS
        self.uses_transactions = self._effective.get(TRANSACTIONS) == "on"
        level = ""
        if self.uses_transactions:
            self._effective.setdefault(ROLLBACK_AFTER_WRITES, "error")
            default_level = self._effective.setdefault(DEFAULT_ISOLATION, READ_COMMITTED)
            level = self._effective[ISOLATION] = given.get(ISOLATION, default_level).lower()
        self.unmet_isolation = level if level in HIGHER_ISOLATION_LEVELS else ""
        self.statement_timeout_s = read_timeout_s(given.get("statement_timeout"))
        self.lock_timeout_s = read_timeout_s(given.get(LOCK_TIMEOUT))
        self.idle_block_timeout_s = read_timeout_s(given.get(IDLE_BLOCK_TIMEOUT))


def _count_bytes(entries: Iterable[tuple[str, str | None]]) -> int:
    return sum(value_bytes(name) + value_bytes(text) for name, text in entries)


def _parse_search_path(text: str | None) -> tuple[str, ...]:
    """Split a search path into schemas, putting ``pg_catalog`` first if missing. Empty means the default."""
    items = [name for name in split_search_path(text) if not is_temporary(name)] if text else []
    if not items:
        return DEFAULT_SEARCH_PATH
    return tuple(items) if "pg_catalog" in items else ("pg_catalog", *items)
