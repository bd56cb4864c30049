"""Reads and checks the options of rules, of their groups and of receivers.

Start at ``read_options``, which turns ``interval = '1m30s'`` into ``{"interval_ms": 90000}``. An option has the name of
the field that it sets, without the suffix ``_ms`` of a duration.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Collection, Sequence
from typing import Any, Final
from urllib.parse import urlsplit

from cratepy.errors import SQLParseError
from cratepy.model.catalog.catalog_objects import Receiver
from cratepy.model.catalog.retention import parse_age_ms
from cratepy.model.catalog.rules import GroupOptions
from cratepy.model.plan.promql import NAME_LABEL
from cratepy.model.settings.values import boolean_value, integer_value, text_value
from cratepy.protocols.promql.parameters import parse_units_ms
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.parse import tree

#: The schemas or receivers that one option lists.
RULE_OPTION_NAMES_MAX: Final = 32
#: The shortest interval of a group, and the longest duration in any option.
RULE_INTERVAL_MS_MIN: Final = 1_000
RULE_DURATION_MS_MAX: Final = 366 * 86_400_000
#: The fields that the options of each kind of object set.
GROUP_FIELDS: Final = GroupOptions.__struct_fields__
ALERT_FIELDS: Final = ("for_ms", "keep_firing_for_ms", "labels", "annotations")
RECEIVER_FIELDS: Final = (
    *("url", "token", "username", "password", "headers", "labels"),
    *("ca_certificate", "client_certificate", "client_key"),
)
#: The name of a header by RFC 9110, and the headers that say where a request ends.
_HEADER_NAME: Final = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
_FRAMING_HEADERS: Final = ("connection", "content-length", "host", "transfer-encoding")


def read_options(context: Context, written: Sequence[tuple[str, tree.Node]], fields: Collection[str]) -> dict[str, Any]:
    """Return the values of the written options by the names of their fields. Raises SQLParseError."""
    values = {}
    for name, node in written:
        if (field := find_field(name, fields)) in values:
            raise SQLParseError(f"Setting '{name}' can be given only once")
        value = evaluate_constant(context, node)
        values[field] = _read_duration_ms(name, value) if field.endswith("_ms") else _read_value(name, value)
    return values


def find_field(option: str, fields: Collection[str]) -> str:
    """Return the field for an option. Raises SQLParseError if there is none."""
    by_option = {field.removesuffix("_ms"): field for field in fields}
    if option not in by_option:
        raise SQLParseError(f"Setting '{option}' is not supported here. The settings are: {', '.join(by_option)}")
    return by_option[option]


def check_certificates(receiver: Receiver) -> None:
    """Raise SQLParseError if a receiver has certificates that cannot be used."""
    if not (receiver.ca_certificate or receiver.client_certificate or receiver.client_key):
        return
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import load_pem_private_key
    from cryptography.x509 import load_pem_x509_certificates

    if urlsplit(receiver.url).scheme != "https":
        raise SQLParseError("A receiver with certificates needs an https address")
    name = "ca_certificate"
    try:
        if receiver.ca_certificate:
            load_pem_x509_certificates(receiver.ca_certificate.encode("ascii"))
        if receiver.client_certificate or receiver.client_key:
            name = "client_certificate"
            public_key = load_pem_x509_certificates(receiver.client_certificate.encode())[0].public_key()
            name = "client_key"
            if load_pem_private_key(receiver.client_key.encode(), None).public_key() != public_key:
                raise SQLParseError("Setting 'client_key' does not belong to 'client_certificate'")
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise SQLParseError(f"Setting '{name}' must be the text of a PEM file, without a passphrase") from None


def _read_headers(value: Any) -> dict[str, str]:
    if not isinstance(value, dict):
        raise SQLParseError("""Setting 'headers' must be an object, such as {"X-Scope-OrgID" = 'shop'}""")
    headers = {name: _read_text("headers", value[name]) for name in sorted(value)}
    for name, text in headers.items():
        if not (_HEADER_NAME.fullmatch(name) and text.isascii() and text.isprintable()):
            raise SQLParseError("Setting 'headers' must have valid names, and values of printable ASCII characters")
        if name.lower() in _FRAMING_HEADERS:
            raise SQLParseError(f"Setting 'headers' cannot set any of: {', '.join(_FRAMING_HEADERS)}")
    return headers


def _read_value(name: str, value: Any) -> Any:
    if name == "headers":
        return _read_headers(value)
    if name in ("labels", "annotations"):
        if not isinstance(value, dict):
            raise SQLParseError(f"Setting '{name}' must be an object, such as {{severity = 'page'}}")
        if "" in value or (name == "labels" and NAME_LABEL in value):
            raise SQLParseError(f"A key of '{name}' must not be empty or {NAME_LABEL}")
        return {key: _read_text(f"{name}.{key}", value[key]) for key in sorted(value)}
    if name in ("sources", "receivers", "search_path"):
        if not isinstance(value, list) or len(value) > RULE_OPTION_NAMES_MAX:
            raise SQLParseError(f"Setting '{name}' must be an array of at most {RULE_OPTION_NAMES_MAX} names")
        return tuple(dict.fromkeys(_read_text(name, item) for item in value))
    text = _read_text(name, value)
    if name == "enabled":
        return boolean_value(value)
    if name == "limit":
        return integer_value(name, text, minimum=0)
    if name in ("url", "token") and not (text.isascii() and text.isprintable()):
        raise SQLParseError(f"Setting '{name}' must consist of printable ASCII characters")
    if name == "url" and not _is_web_address(text):
        raise SQLParseError("Setting 'url' must be an http or https address, such as 'http://alertmanager:9093'")
    return text


def _read_text(name: str, value: Any) -> str:
    if value is None or isinstance(value, dict | list):
        raise SQLParseError(f"Setting '{name}' must not be NULL, an array or an object")
    return text_value(value)


def _read_duration_ms(name: str, value: Any) -> int:
    text = _read_text(name, value)
    duration_ms = 0 if text == "0" else parse_units_ms(text)
    if duration_ms is None:
        with contextlib.suppress(SQLParseError):
            duration_ms = parse_age_ms(name, text)
    if not text or duration_ms is None or duration_ms > RULE_DURATION_MS_MAX:
        raise SQLParseError(f"Setting '{name}' must be a duration of at most a year, such as '1m30s' or '5 minutes'")
    if name == "interval" and duration_ms < RULE_INTERVAL_MS_MIN:
        raise SQLParseError(f"Setting 'interval' must be at least {RULE_INTERVAL_MS_MIN / 1000:g} s")
    return duration_ms


def _is_web_address(url: str) -> bool:
    try:
        parts = urlsplit(url)
        return parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
