"""Reads the parameters of a request for traces. Times become microseconds since 1970, and durations nanoseconds."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Final

import orjson

from cratepy.errors import BadRequest
from cratepy.protocols.decoding.batches import shorten
from cratepy.protocols.promql.parameters import Parameters, invalid_parameter
from cratepy.telemetry.traces.span_tables import EPOCH, HEX_TRACE_ID

#: The traces that one search returns.
TRACES_FOUND_MAX: Final = 10_000
#: The tags of one search for traces.
TRACES_TAGS_MAX: Final = 64
_DEFAULT_LIMIT: Final = 100

_DECIMAL: Final = r"(?:[0-9]{1,20}(?:\.[0-9]{0,20})?|\.[0-9]{1,20})"
#: The units of a duration in Go, which accepts both the micro sign and the Greek letter.
_UNITS_NS: Final = {
    "ns": 1,
    "us": 10**3,
    "\N{MICRO SIGN}s": 10**3,
    "\N{GREEK SMALL LETTER MU}s": 10**3,
    "ms": 10**6,
    "s": 10**9,
    "m": 60 * 10**9,
    "h": 3600 * 10**9,
}
_DURATION_PART: Final = re.compile(f"({_DECIMAL})({'|'.join(_UNITS_NS)})")
_DURATION: Final = re.compile(rf"\+?(?:0|(?:{_DURATION_PART.pattern}){{1,8}})")
_BIGINT_MAX: Final = 2**63 - 1


class TraceParameters:
    """The parameters of a request. Every method raises BadRequest for an invalid value, and an empty one is none."""

    def __init__(self, parameters: Parameters, *, now_us: int) -> None:
        self.now_us = now_us
        self.text = parameters.text
        self.list_values = parameters.list_values
        self.integer = parameters.integer

    def spell(self, *names: str) -> str:
        """Return the name that the request uses for a parameter. Version 3 accepts ``spanKind`` for ``span_kind``."""
        in_camel_case = [re.sub("_(.)", lambda found: found[1].upper(), name) for name in names]
        return next(filter(self.text, (*names, *in_camel_case)), names[0])

    def require(self, name: str) -> str:
        """Return the value of a parameter that must be given."""
        if not self.text(name):
            raise BadRequest(f"parameter '{name}' is required")
        return self.text(name)

    def choice(self, name: str, choices: Sequence[str]) -> str:
        """Return one of the choices, or an empty string."""
        text = self.text(name).lower()
        if text and text not in choices:
            raise self._refuse(name, f"one of {', '.join(choices)}")
        return text

    def flag(self, name: str) -> bool:
        """Return a boolean, which is False by default."""
        return self.choice(name, ("true", "false", "t", "f", "1", "0")) in ("true", "t", "1")

    def limit(self, name: str) -> int:
        """Return the number of traces to find. As in Jaeger's stores, 0 means the default."""
        limit = self.integer(name, default=0)
        if not 0 <= limit <= TRACES_FOUND_MAX:
            raise self._refuse(name, f"a number from 0 to {TRACES_FOUND_MAX:,}")
        return limit or _DEFAULT_LIMIT

    def number(self, name: str, *, scale: int = 1) -> int | None:
        """Return a number that may have a fraction, multiplied by ``scale`` and rounded."""
        if not self.text(name):
            return None
        if not re.fullmatch(f"-?{_DECIMAL}", self.text(name)):
            raise self._refuse(name, "a number")
        return max(min(round(Decimal(self.text(name)) * scale), _BIGINT_MAX), -_BIGINT_MAX)

    def duration_ns(self, name: str) -> int | None:
        """Return a duration such as ``1.5s`` or ``1m30s``, or None if it is missing or zero."""
        text = self.text(name)
        if text and not _DURATION.fullmatch(text):
            raise self._refuse(name, "a duration with a unit, such as 500us, 100ms or 1.5s")
        total = sum(Decimal(count) * _UNITS_NS[unit] for count, unit in _DURATION_PART.findall(text))
        return min(int(total), _BIGINT_MAX) or None

    def time_us(self, name: str) -> int:
        """Return a required time that is written as in RFC 3339."""
        text = self.require(name)
        try:
            return (datetime.fromisoformat(text) - EPOCH) // timedelta(microseconds=1)
        except ValueError, TypeError:  # A time without a zone cannot be subtracted.
            raise self._refuse(name, "a time such as 2026-03-01T12:00:00Z") from None

    def tags(self, name: str) -> dict[str, str]:
        """Return the tags of the JSON objects under a name, and those that are given as ``tag=key:value``."""
        tags: dict[str, str] = {}
        for pair in self.list_values("tag"):
            key, colon, value = pair.partition(":")
            if not colon:
                raise invalid_parameter("tag", f'expected key:value, but got "{shorten(pair)}"')
            tags[key] = value
        for text in filter(None, self.list_values(name)):
            decoded = None
            with contextlib.suppress(orjson.JSONDecodeError):
                decoded = orjson.loads(text)
            if not isinstance(decoded, dict) or not all(isinstance(value, str) for value in decoded.values()):
                raise self._refuse(name, 'a JSON object of strings, such as {"error":"true"}')
            tags |= decoded
        if len(tags) > TRACES_TAGS_MAX:
            raise invalid_parameter(name, f"a search may have {TRACES_TAGS_MAX} tags")
        return tags

    def _refuse(self, name: str, expected: str) -> BadRequest:
        return invalid_parameter(name, f'expected {expected}, but got "{shorten(self.text(name))}"')


def check_trace_id(text: str) -> str:
    """Return a trace id, or raise BadRequest if it is not hexadecimal."""
    if not HEX_TRACE_ID.fullmatch(text):
        raise BadRequest(f'A trace id has up to 32 hexadecimal digits, but got "{shorten(text)}"')
    return text
