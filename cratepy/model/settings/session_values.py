"""Parses the values of session settings, for SET, for CREATE USER and ALTER USER, and when a user's are read."""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Mapping
from typing import Any, Final

from cratepy import limits
from cratepy.errors import BadRequest, CrateError, Fault, SettingsTooLarge, SQLParseError, UnsupportedFeature
from cratepy.model.catalog.names import DEFAULT_SEARCH_PATH, quoted_name
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.settings.access_paths import CLOSED_PATHS, normalize_closed_paths
from cratepy.model.settings.client_encodings import find_client_encoding
from cratepy.model.settings.session_settings import (
    CLIENT_ENCODING,
    COMPATIBILITY,
    DEFINITIONS,
    SILENT_SETTINGS,
    TEXT_SEARCH_CONFIG,
    TIME_ZONE,
    TRANSACTIONS,
)
from cratepy.model.settings.values import STORABLE_MAX, STORABLE_MIN, text_value
from cratepy.types.text_configurations import CONFIGURATIONS
from cratepy.types.time_zones import parse_zone_setting

DATE_STYLES: Final = {"iso": "ISO", "sql": "SQL", "postgres": "Postgres", "german": "German"}
DATE_ORDERS: Final = {
    **dict.fromkeys(("mdy", "us", "noneuro", "noneuropean"), "MDY"),
    **dict.fromkeys(("dmy", "euro", "european"), "DMY"),
    "ymd": "YMD",
}
INTERVAL_STYLE_NAMES: Final = ("postgres", "postgres_verbose", "sql_standard", "iso_8601")
#: The values of ``timezone`` that stand for the zone that the session would have without the setting.
DEFAULT_ZONE_WORDS: Final = ("default", "local")
#: Each unqualified name of a statement is looked up in these schemas, on the event loop.
SEARCH_PATH_SCHEMAS_MAX: Final = 1_024
_INTEGER: Final = re.compile(r"-?\d{1,100}")
TRUE_WORDS: Final = frozenset({"true", "on", "t", "yes", "y", "1"})
_FALSE_WORDS: Final = frozenset({"false", "off", "f", "no", "n", "0"})
_PATH_ITEM: Final = re.compile(r'\s*"((?:[^"]|"")*)"\s*(?:,|$)|([^,]+)')
_DURATION: Final = re.compile(r"\s*(\d+(?:\.\d+)?)\s*([a-z]*)\s*")
_DURATION_MS: Final[dict[str, float]] = {
    "": 1, "us": 0.001, "ms": 1, "msec": 1, "millisecond": 1, "s": 1000, "sec": 1000, "second": 1000,
    "m": 60_000, "min": 60_000, "minute": 60_000, "h": 3_600_000, "hour": 3_600_000, "d": 86_400_000, "day": 86_400_000,
}  # fmt: skip


def parse_user_setting(name: str, value: Any) -> SettingValue:
    """Validate a value as SET does, and return what is stored for a user. None stands for the default.

    A number or a boolean stays one, because ``sys.users`` shows it. Raises a CrateError if the value is invalid.
    """
    text = format_value(value)
    if value is None or (name == TIME_ZONE and text.lower() in DEFAULT_ZONE_WORDS):
        return None
    if name == "intervalstyle":
        return check_choice(name, text.lower(), INTERVAL_STYLE_NAMES)
    normalized = parse_date_style(text, "ISO") if name == "datestyle" else normalize_value(name, text)
    if name in (TIME_ZONE, COMPATIBILITY, TRANSACTIONS):
        return normalized
    if isinstance(value, int):
        return value if STORABLE_MIN <= value <= STORABLE_MAX else text
    return value if isinstance(value, float) and math.isfinite(value) else text


def read_user_settings(stored: Mapping[str, SettingValue]) -> dict[str, SettingValue]:
    """Return the stored settings of a user that have a valid value."""
    return {name: value for name, value in stored.items() if value is not None and is_valid_for_user(name, value)}


def is_valid_for_user(name: str, value: SettingValue) -> bool:
    """Return True if ALTER USER would accept the value. Earlier versions stored any."""
    try:
        parse_user_setting(name, value)
    except CrateError:
        return False
    return True


def normalize_value(name: str, text: str) -> str:
    """Validate a setting's value and return it in the form that SHOW prints."""
    if name == TIME_ZONE:
        return parse_zone_setting(text).name
    if name == TRANSACTIONS:
        return "on" if normalize_boolean(text) == "true" else "off"
    if name == TEXT_SEARCH_CONFIG and text.lower() in CONFIGURATIONS:
        return f"pg_catalog.{text.lower()}"
    if name == CLOSED_PATHS:
        return normalize_closed_paths(text)
    if (silent := SILENT_SETTINGS.get(name)) is not None:
        if silent.is_read_only and text.lower() != str(silent.default).lower():
            raise UnsupportedFeature(f'"{name}" cannot be changed.')
        return check_choice(name, text.lower(), silent.keywords) if silent.keywords else text
    definition = DEFINITIONS.get(name)
    if definition is None:
        return text
    if definition.is_read_only:
        if name == "standard_conforming_strings" and text.lower() in TRUE_WORDS:
            return "on"
        raise UnsupportedFeature(f'"{name}" cannot be changed.')
    if name == "datestyle":
        return check_choice(name, text.partition(",")[0].strip().upper(), ("ISO",))
    if name == CLIENT_ENCODING:
        return encoding.name if (encoding := find_client_encoding(text)) else "UTF8"
    if name == "search_path":
        if text.count(",") >= SEARCH_PATH_SCHEMAS_MAX:
            raise SettingsTooLarge(f"A search_path has at most {SEARCH_PATH_SCHEMAS_MAX} schemas")
        return ", ".join(map(_quote_path_item, split_search_path(text))) or DEFAULT_SEARCH_PATH[-1]
    if definition.type == "boolean":
        return normalize_boolean(text)
    if definition.type == "integer":
        if not _INTEGER.fullmatch(text.strip()) or not STORABLE_MIN <= int(text.strip()) <= STORABLE_MAX:
            raise SQLParseError(f'For input string: "{text}"')
        return text.strip()
    if definition.type == "interval":
        return duration_text(duration_ms(text))
    return text


def read_threshold(name: str, text: str) -> float:
    """Return the value of a threshold of pg_trgm. Raises BadRequest."""
    try:
        if 0 <= (threshold := float(text)) <= 1:
            return threshold
    except ValueError:
        pass
    raise BadRequest(f'Invalid value for parameter "{name}": "{text}". It must be between 0 and 1')


def format_value(value: Any) -> str:
    """Return the text of a SQL value, or of a list of them."""
    return ", ".join(map(text_value, value)) if isinstance(value, list | tuple) else text_value(value)


def check_choice(name: str, text: str, valid: Collection[str]) -> str:
    """Return the text if it is one of the setting's valid values, and raise SQLParseError otherwise."""
    if text not in valid:
        listed = ", ".join(f'"{word}"' for word in valid)
        raise SQLParseError(f'Invalid value for parameter "{name}": "{text}". Valid values include: [{listed}].')
    return text


def parse_date_style(text: str, before: str) -> str:
    """Parse a DateStyle value (a style, an order or both) and return its canonical form.

    What it omits is taken from ``before``, a canonical value; ISO has no order.
    """
    style, _, order = before.partition(", ")
    words = [check_choice("datestyle", word.strip(), DATE_STYLES | DATE_ORDERS) for word in text.lower().split(",")]
    style = next((DATE_STYLES[word] for word in words if word in DATE_STYLES), style)
    order = next(
        (DATE_ORDERS[word] for word in words if word in DATE_ORDERS), "DMY" if "german" in words else order or "MDY"
    )
    return style if style == "ISO" else f"{style}, {order}"


def normalize_boolean(text: str) -> str:
    """Return "true" or "false" for any accepted spelling of a boolean. Raises SQLParseError otherwise."""
    word = text.strip().lower()
    if word in TRUE_WORDS:
        return "true"
    if word in _FALSE_WORDS:
        return "false"
    raise SQLParseError(f'Can\'t convert "{text}" to boolean')


def duration_ms(text: str) -> int:
    """Parse a duration such as ``500``, ``500ms``, ``1s`` or ``2 minutes`` into milliseconds. Raises SQLParseError."""
    lowered = text.strip().lower()
    total, position = 0.0, 0
    while position < len(lowered):
        match = _DURATION.match(lowered, position)
        unit = match.group(2) if match else ""
        weight = _DURATION_MS.get(unit, _DURATION_MS.get(unit.removesuffix("s"))) if match else None
        if match is None or weight is None:
            raise SQLParseError(f"Invalid interval format: {text}", fault=Fault.INVALID_SETTING)
        total += float(match.group(1)) * weight
        position = match.end()
    if not lowered or total > limits.STATEMENT_TIMEOUT_MS_MAX:
        raise SQLParseError(f"Invalid interval format: {text}", fault=Fault.INVALID_SETTING)
    return round(total)


def read_timeout_s(text: str | None) -> float | None:
    """Return a timeout in seconds, or None if it is unset, zero or not a duration."""
    try:
        return (duration_ms(text) / 1000 or None) if text else None
    except SQLParseError:
        return None


def duration_text(milliseconds: int) -> str:
    """Format a duration in the largest unit that divides it: ``0s``, ``500ms``, ``1s``, ``2m``."""
    for unit, weight in (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000)):
        if milliseconds % weight == 0 and (milliseconds or unit == "s"):
            return f"{milliseconds // weight}{unit}"
    return f"{milliseconds}ms"


def split_search_path(text: str) -> list[str]:
    """Split a comma-separated list of schema names. Commas and spaces inside double quotes belong to the name."""
    items = []
    for match in _PATH_ITEM.finditer(text):
        quoted, plain = match.groups()
        name = quoted.replace('""', '"') if quoted is not None else plain.strip()
        if name:
            items.append(name)
    return items


def _quote_path_item(name: str) -> str:
    """Quote a schema name if it would otherwise not be parsed back as a single name."""
    return quoted_name(name) if "," in name or '"' in name or name != name.strip() else name
