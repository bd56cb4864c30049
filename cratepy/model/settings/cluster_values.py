"""Parses the values of cluster settings, both when SET GLOBAL gives them and when a stored one is read."""

from __future__ import annotations

import functools
import ipaddress
import re
from datetime import date
from typing import Any, Final

from cratepy import limits
from cratepy.errors import SQLParseError, suggest_name
from cratepy.model.catalog.retention import parse_age_ms, parse_size_limit
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.settings.cluster_settings import (
    CLUSTER_PREFIXES,
    CLUSTER_SETTINGS,
    CONFIRMED_DATE,
    EXTERNAL_LABELS,
    EXTERNAL_URL,
    SHARDS_OF_SCHEMA,
)
from cratepy.model.settings.declarations import Setting
from cratepy.model.settings.values import (
    boolean_value,
    integer_value,
    parse_replicas,
    parse_share,
    size_bytes,
    text_value,
    time_ms,
)

#: Cluster settings whose names end in an arbitrary suffix.
WILDCARD_CLUSTER_SETTINGS: Final = re.compile(
    r"(?:logger(?:\..+)?|cluster\.routing\.allocation\.(?:include|exclude|require|awareness\.force)\..+"
    r"|cluster\.max_shards_of_schema\.[^.]+)\Z"
)
_LEVELS: Final = frozenset({"trace", "debug", "info", "warn", "error", "off", "all"})
_NUMBER: Final = re.compile(r"-?[0-9.]+(?:e[+-][0-9]+)?")
_WEB_ADDRESS: Final = re.compile(
    r"""https?://(?=[!-~]+\Z)
    (?:(?:[-\w.~!$&'()*+,;=:@]|%[0-9A-Fa-f]{2})*@)?  # the user and the password
    (?:\[(?P<ipv6>[0-9A-Fa-f:.]+)(?:%25[-\w.~]+)?\] | (?:[-\w.~!$&'()*+,;=<>"]|%25|%[89A-Fa-f][0-9A-Fa-f])+)
    (?::[0-9]*)?  # the port
    (?:/(?:[^%?]|%[0-9A-Fa-f]{2})*)?  # the path, with any fragment
    (?:\?.*)?""",
    re.VERBOSE,
)
#: What stands in for an invalid stored value where the default would delete data.
_SAFE_VALUES: Final = {"cluster.retention.interval": 0}


def read_cluster_value(name: str, stored: SettingValue) -> SettingValue:
    """Return a stored value in canonical form. An invalid one gives None, or a value under which nothing is deleted."""
    if stored is None:
        return None
    value = parse_stored_cluster_value(name, stored)
    return _SAFE_VALUES.get(name) if value is None else value


@functools.lru_cache(maxsize=limits.PARSED_SETTINGS_MAX, typed=True)
def parse_stored_cluster_value(name: str, stored: SettingValue) -> SettingValue:
    """Return a stored value in canonical form, or None if it is invalid. That of an unknown setting is kept as is."""
    try:
        return parse_cluster_value(name, stored) if _find_declaration(name) else stored
    except SQLParseError:
        return None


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
    known = _find_declaration(name)
    if known is None:
        if not WILDCARD_CLUSTER_SETTINGS.match(name):
            raise SQLParseError(f"Setting '{name}' is not supported{suggest_name(name, CLUSTER_SETTINGS)}")
        return value if value is None else text_value(value)
    if name in (EXTERNAL_LABELS, EXTERNAL_URL) and value not in (None, ""):
        _check_alert_setting(name, text_value(value))
    if name == CONFIRMED_DATE and value not in (None, ""):
        return _parse_date(name, text_value(value))
    if known.keywords:
        return _parse_cluster_keyword(known, value)
    match known.type:
        case "boolean":
            return boolean_value(value)
        case "integer":
            return integer_value(name, value, minimum=known.minimum, maximum=known.maximum)
        case "number":
            return _parse_non_negative_float(name, value)
        case "time":
            return time_ms(name, value, minimum=known.minimum)
        case "size":
            return size_bytes(name, value)
        case "share":
            if known.has_effect or not _NUMBER.fullmatch(text_value(value)):  # CrateDB's breakers take -1.
                parse_share(name, value)
            return text_value(value)
        case "replicas":
            return parse_replicas(value)
        case "age":
            parse_age_ms(name, value)
            return value if value is None else text_value(value)
        case "size with unit":
            parse_size_limit(name, value)
            return value if value is None else text_value(value)
        case _:
            return value if value is None else text_value(value)


def _check_alert_setting(name: str, text: str) -> None:
    """Raise SQLParseError for a value with which Alertmanager would refuse every alert."""
    if name == EXTERNAL_URL and not _is_web_address(text):
        raise SQLParseError(f"Setting [{name}] must be an http or https address like 'https://db.example.com:4200'")
    pairs = (pair.partition("=") for pair in text.split(",") if name == EXTERNAL_LABELS)
    if not all(label.isascii() and label.strip().isidentifier() and value.strip() for label, _, value in pairs):
        raise SQLParseError(f"Setting [{name}] must list labels like 'cluster=eu,env=prod'")


def _is_web_address(text: str) -> bool:
    """Return True for an http or https address that Go's ``url.ParseRequestURI`` accepts, as Alertmanager requires."""
    if (found := _WEB_ADDRESS.fullmatch(text)) is None:
        return False
    try:
        return found["ipv6"] is None or bool(ipaddress.IPv6Address(found["ipv6"]))
    except ValueError:
        return False


def _parse_date(name: str, text: str) -> str:
    try:
        return date.fromisoformat(text).isoformat()
    except ValueError:
        raise SQLParseError(f"Setting [{name}] must be a date like '2027-03-15'") from None


def _find_declaration(name: str) -> Setting | None:
    """Return the declaration of a setting, or None if it is unknown or is a free text under a prefix."""
    is_of_schema = name.startswith(SHARDS_OF_SCHEMA) and WILDCARD_CLUSTER_SETTINGS.match(name)
    return CLUSTER_PREFIXES[SHARDS_OF_SCHEMA] if is_of_schema else CLUSTER_SETTINGS.get(name)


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
    except TypeError, ValueError, OverflowError:
        raise SQLParseError(f"Failed to parse value [{value}] for setting [{name}]") from None
    if not 0 <= number < float("inf"):
        raise SQLParseError(f"Failed to parse value [{value}] for setting [{name}] must be >= 0.0")
    return number
