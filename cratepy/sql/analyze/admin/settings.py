"""Validates the names and values of table settings and cluster settings.

Names and error messages are CrateDB's (docs: sql/statements/create-table "WITH", config/cluster). Values are stored as
CrateDB shows them: durations in milliseconds and sizes in bytes.
"""

from __future__ import annotations

import re
from typing import Any, Final

from cratepy.errors import SQLParseError, UnsupportedFeature, suggest_name
from cratepy.model.catalog.retention import parse_age_ms
from cratepy.model.catalog.schema import SettingValue, TableDefinition
from cratepy.model.catalog.sort_keys import SORT_KEY
from cratepy.model.settings.cluster_settings import CLUSTER_PREFIXES, CLUSTER_SETTINGS, SHARDS_OF_SCHEMA
from cratepy.model.settings.table_settings import TABLE_SETTINGS
from cratepy.protocols.node.capabilities import Capability
from cratepy.settings import Setting
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.option_values import boolean_value, evaluate_constant, text_value
from cratepy.sql.parse import tree
from cratepy.sql.parse.other_systems import find_setting_hint

_POSTGRES_STORAGE = re.compile(r"fillfactor|parallel_workers|(?:toast[._]|(?:log_)?autovacuum_|vacuum_).*")
_ALLOCATION: Final = re.compile(r"routing\.allocation\.(include|require|exclude)\.[\w.-]+\Z")
#: Cluster settings whose names end in an arbitrary suffix.
_WILDCARD_CLUSTER_SETTINGS: Final = re.compile(
    r"(?:logger(?:\..+)?|cluster\.routing\.allocation\.(?:include|exclude|require|awareness\.force)\..+"
    r"|cluster\.max_shards_of_schema\.[^.]+)\Z"
)
_LEVELS: Final = frozenset({"trace", "debug", "info", "warn", "error", "off", "all"})
_TIME: Final = re.compile(r"(-?\d+(?:\.\d+)?)\s*(ms|s|m|h|d|micros|nanos)?\Z")
_TIME_MS: Final = {
    None: 1.0,
    "ms": 1.0,
    "s": 1_000.0,
    "m": 60_000.0,
    "h": 3_600_000.0,
    "d": 86_400_000.0,
    "micros": 0.001,
    "nanos": 1e-6,
}
_SIZE: Final = re.compile(r"(\d+(?:\.\d+)?)\s*(b|kb|mb|gb|tb)?\Z")
_SIZE_BYTES: Final = {None: 1, "b": 1, "kb": 1 << 10, "mb": 1 << 20, "gb": 1 << 30, "tb": 1 << 40}
_REPLICAS: Final = re.compile(r"(\d+)(?:-(\d+|all)?)?\Z")


def table_settings(context: Context, written: tuple[tuple[str, tree.Node], ...]) -> dict[str, SettingValue]:
    """Validate the settings of CREATE TABLE … WITH or ALTER TABLE … SET, and return them in canonical form."""
    skipped = [name for name, _ in written if _POSTGRES_STORAGE.fullmatch(name)]
    context.notices += (f"{name} has no effect: it is about PostgreSQL's storage" for name in skipped)
    if any(name == SORT_KEY for name, _ in written):
        context.require(Capability.SEGMENT_FORMAT_3, f'The setting "{SORT_KEY}"')
    return {
        name: table_setting(name, evaluate_constant(context, node)) for name, node in written if name not in skipped
    }


def table_setting(name: str, value: Any) -> SettingValue:
    """Validate one table setting, and return its value in canonical form."""
    check_table_setting_name(name)
    known = TABLE_SETTINGS.get(name)
    if known is None:
        return text_value(value)
    match known.type:
        case "text" if value is None and name == SORT_KEY:
            raise SQLParseError(
                f"The {SORT_KEY} cannot be NULL: RESET it, or set it to '' to keep the order of writing"
            )
        case "text":
            return text_value(value)
        case "replicas":
            return _parse_replicas(value)
        case "active shards":
            return parse_active_shards(value)
        case "boolean":
            return boolean_value(value)
        case "integer":
            return integer_value(name, value, minimum=known.minimum)
        case "time":
            return time_ms(name, value)
        case "size":
            return size_bytes(name, value)
        case _:
            return _parse_keyword(name, value, known.keywords)


def check_changeable(name: str, definition: TableDefinition) -> None:
    """Raise SQLParseError if ALTER TABLE may not change the setting."""
    if name in TABLE_SETTINGS and TABLE_SETTINGS[name].is_read_only:
        raise SQLParseError(f"Can't update non dynamic settings [[{name}]] for open indices [{definition.uuid}]")


def check_table_setting_name(name: str) -> None:
    """Raise SQLParseError unless the name is a table setting or an allocation filter."""
    if name not in TABLE_SETTINGS and not _ALLOCATION.match(name):
        hint = find_setting_hint(name)
        suggestion = suggest_name(name, TABLE_SETTINGS) if hint is None else f". {hint}"
        raise SQLParseError(f'Invalid property "{name}" passed to [ALTER | CREATE] TABLE statement{suggestion}')


def _parse_keyword(name: str, value: Any, words: tuple[str, ...]) -> str:
    """Return the allowed keyword that equals the value, ignoring case. Raise SQLParseError if there is none."""
    text = text_value(value)
    for word in words:
        if text.lower() == word.lower():
            return word
    if name == "column_policy":
        if text.lower() == "ignored":
            raise SQLParseError("Invalid value for argument 'column_policy'")
        raise SQLParseError(f"Invalid column policy: {text} use one of [dynamic, strict, ignored]")
    raise SQLParseError(f"unknown value for [index.{name}] must be one of [{', '.join(words)}] but was: {text}")


def integer_value(name: str, value: Any, *, minimum: int | None = None) -> int:
    """Convert a setting's value to a 32-bit integer of at least ``minimum``, or raise SQLParseError.

    A number with a fraction is truncated.
    """
    try:
        number = int(value)
    except (TypeError, ValueError, OverflowError):
        raise SQLParseError(f"Failed to parse value [{value}] for setting [{name}]") from None
    minimum = -(2**31) if minimum is None else minimum
    if number < minimum:
        raise SQLParseError(f"Failed to parse value [{value}] for setting [{name}] must be >= {minimum}")
    if number >= 2**31:
        raise SQLParseError(f"Failed to parse value [{value}] for setting [{name}] must be <= {2**31 - 1}")
    return number


def parse_active_shards(value: Any) -> str:
    """Validate a ``wait_for_active_shards`` value, which is ``all`` or a number of shard copies, and
    return it as text.
    """
    text = text_value(value)
    if text.lower() != "all" and not (text.isascii() and text.isdigit()):
        raise SQLParseError(f"cannot parse ActiveShardCount[{text}]")
    return text


def _parse_replicas(value: Any) -> str:
    """Validate ``number_of_replicas``, a count or a range such as ``0-1`` or ``0-all``, and return its text."""
    text = text_value(value)
    found = _REPLICAS.match(text)
    if found is None or (found[2] not in (None, "all") and int(found[2]) < int(found[1])):
        raise SQLParseError(f'The "number_of_replicas" range "{text}" isn\'t valid')
    return text


def time_ms(name: str, value: Any) -> int:
    """Parse a duration to milliseconds. It is a number of milliseconds, or a string with a unit such as ``5s``.

    Raise SQLParseError if it is invalid, or if ``name`` is ``translog.sync_interval`` and it is below 100 ms.
    """
    if isinstance(value, int | float) and not isinstance(value, bool):
        number = int(value)
    else:
        found = _TIME.match(text_value(value).strip().lower())
        if found is None:
            raise SQLParseError(f"failed to parse [{value}] as a time value")
        number = int(float(found[1]) * _TIME_MS[found[2]])
    if name == "translog.sync_interval" and number < 100:
        raise SQLParseError(f"failed to parse value [{value}] for setting [index.{name}], must be >= [100ms]")
    return number


def size_bytes(name: str, value: Any) -> int:
    """Convert a setting's value, a number or a string such as ``10mb``, to bytes, or raise SQLParseError."""
    if isinstance(value, int | float) and not isinstance(value, bool):
        return int(value)
    found = _SIZE.match(text_value(value).strip().lower())
    if found is None:
        raise SQLParseError(f"failed to parse setting [{name}] with value [{value}] as a size in bytes")
    return int(float(found[1]) * _SIZE_BYTES[found[2]])


def optimize_option(name: str, value: Any) -> SettingValue:
    """Validate an option of OPTIMIZE TABLE, and return its value.

    ``max_num_segments = -1`` gives None, which leaves the number to the merge policy.
    """
    match name:
        case "max_num_segments":
            number = integer_value(name, value)
            if number == 0 or number < -1:
                raise SQLParseError(f"Failed to parse value [{value}] for setting [{name}] must be >= 1")
            return number if number > 0 else None
        case "only_expunge_deletes" | "flush" | "upgrade_segments":
            return boolean_value(value)
        case _:
            raise SQLParseError(f"Setting '{name}' is not supported")


def check_cluster_setting(name: str) -> None:
    """Raise SQLParseError or UnsupportedFeature unless the name is a cluster setting that can be changed at runtime.

    A prefix of such settings is accepted too, as in ``RESET GLOBAL stats``.
    """
    if _WILDCARD_CLUSTER_SETTINGS.match(name):
        return
    known = CLUSTER_SETTINGS.get(name)
    if known is None and not expand_setting_prefix(name):
        raise SQLParseError(f"Setting '{name}' is not supported{suggest_name(name, CLUSTER_SETTINGS)}")
    if known is not None and known.is_read_only:
        raise UnsupportedFeature(f"Setting '{name}' cannot be set/reset at runtime")


def expand_setting_prefix(name: str) -> tuple[str, ...]:
    """Return the name itself if it is a cluster setting, and otherwise all dynamic settings with that prefix."""
    if name in CLUSTER_SETTINGS or _WILDCARD_CLUSTER_SETTINGS.match(name):
        return (name,)
    return tuple(
        sorted(
            known.name
            for known in CLUSTER_SETTINGS.values()
            if not known.is_read_only and known.name.startswith(f"{name}.")
        )
    )


def parse_cluster_value(name: str, value: Any) -> SettingValue:
    """Return a cluster setting's value in canonical form. Raise SQLParseError if it is invalid.

    A list is joined with commas. NULL gives None for a logger or a free-text setting.
    """
    if isinstance(value, list):
        value = ",".join(text_value(item) for item in value)
    if name.startswith("logger"):
        if value is not None and text_value(value).lower() not in _LEVELS:
            raise SQLParseError(f"Unknown level constant [{text_value(value).upper()}].")
        return value if value is None else text_value(value)
    is_of_schema = name.startswith(SHARDS_OF_SCHEMA) and _WILDCARD_CLUSTER_SETTINGS.match(name)
    known = CLUSTER_PREFIXES[SHARDS_OF_SCHEMA] if is_of_schema else CLUSTER_SETTINGS.get(name)
    if known is None:
        if not _WILDCARD_CLUSTER_SETTINGS.match(name):
            raise SQLParseError(f"Setting '{name}' is not supported{suggest_name(name, CLUSTER_SETTINGS)}")
        return value if value is None else text_value(value)
    if known.keywords:
        return _parse_cluster_keyword(known, value)
    match known.type:
        case "boolean":
            return boolean_value(value)
        case "integer":
            return integer_value(name, value, minimum=known.minimum)
        case "number":
            return _parse_non_negative_float(name, value)
        case "time":
            return time_ms(name, value)
        case "size":
            return size_bytes(name, value)
        case "share":
            return _parse_percent_or_size(name, value)
        case "replicas":
            return _parse_replicas(value)
        case "age":
            parse_age_ms(name, value)
            return value if value is None else text_value(value)
        case _:
            return value if value is None else text_value(value)


def _parse_cluster_keyword(setting: Setting, value: Any) -> str:
    """Return the setting's allowed keyword that equals the value, ignoring case.

    Raise SQLParseError if there is none.
    """
    text = text_value(value)
    for word in setting.keywords:
        if text.lower() == word:
            return word
    raise SQLParseError(
        f"Failed to parse value [{text}] for setting [{setting.name}] must be one of [{', '.join(setting.keywords)}]"
    )


def _parse_non_negative_float(name: str, value: Any) -> float:
    try:
        number = float(value)
    except (TypeError, ValueError):
        raise SQLParseError(f"Failed to parse value [{value}] for setting [{name}]") from None
    if not 0 <= number < float("inf"):
        raise SQLParseError(f"Failed to parse value [{value}] for setting [{name}] must be >= 0.0")
    return number


def _parse_percent_or_size(name: str, value: Any) -> SettingValue:
    """Validate a value that is a percentage or a size in bytes, and return it as written."""
    text = text_value(value)
    if text.endswith("%"):
        try:
            percent = float(text[:-1])
        except ValueError:
            raise SQLParseError(f"failed to parse [{text}] as a double") from None
        if not 0 <= percent <= 100:
            raise SQLParseError(f"percentage should be in [0-100], got [{text[:-1]}]")
        return text
    size_bytes(name, value)
    return text
