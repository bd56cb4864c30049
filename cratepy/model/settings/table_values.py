"""Parses the values of table settings, both when a statement gives them and when a stored one is read."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from typing import Any, Final

from cratepy import limits
from cratepy.errors import SQLParseError
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.catalog.sort_keys import SORT_KEY
from cratepy.model.settings.table_settings import TABLE_SETTINGS
from cratepy.model.settings.values import (
    boolean_value,
    integer_value,
    parse_active_shards,
    parse_replicas,
    size_bytes,
    text_value,
    time_ms,
)

#: The information schema shows durations and sizes as BIGINT.
_BIGINT_MAX: Final = 2**63 - 1


def read_table_setting(settings: Mapping[str, SettingValue], name: str) -> SettingValue:
    """Return one of a table's stored settings in canonical form, or None if it is not set or is invalid."""
    value = settings.get(name)
    return None if value is None else read_table_value(name, value)


def may_lag(settings: Mapping[str, SettingValue]) -> bool:
    """Return True if a table sets its own ``refresh_interval``, so that its scans see only its last refresh."""
    return read_table_setting(settings, "refresh_interval") is not None


@functools.lru_cache(maxsize=limits.PARSED_SETTINGS_MAX, typed=True)
def read_table_value(name: str, stored: SettingValue) -> SettingValue:
    """Return a stored value in canonical form, or None if it is invalid."""
    try:
        return parse_table_value(name, stored)
    except SQLParseError:
        return None


def parse_table_value(name: str, value: Any) -> SettingValue:
    """Return a table setting's value in canonical form. Raise SQLParseError if it is invalid."""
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
            return parse_replicas(value)
        case "active shards":
            return parse_active_shards(value)
        case "boolean":
            return boolean_value(value)
        case "integer":
            return integer_value(name, value, minimum=known.minimum)
        case "time":
            duration_ms = time_ms(name, value, maximum=_BIGINT_MAX)
            if name == "translog.sync_interval" and duration_ms < 100:
                raise SQLParseError(f"failed to parse value [{value}] for setting [index.{name}], must be >= [100ms]")
            return duration_ms
        case "size":
            return size_bytes(name, value, maximum=_BIGINT_MAX)
        case _:
            return _parse_keyword(name, value, known.keywords)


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
