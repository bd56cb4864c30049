"""Reads the parameters of a request to Prometheus' HTTP API.

The formats are those of "HTTP API" in Prometheus' documentation. Times and durations become milliseconds.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Final
from urllib.parse import parse_qsl

from cratepy.errors import BadRequest
from cratepy.protocols.decoding.batches import shorten

#: The parameters of a request.
PROMQL_API_PARAMETERS_MAX: Final = 1_000
#: The steps of a range query after its first. This is Prometheus' limit.
PROMQL_API_POINTS_MAX: Final = 11_000
#: The largest time or duration. A double holds every millisecond up to it, and sums of a few fit into 64 bits.
MILLISECONDS_MAX: Final = 2**53

_NUMBER: Final = re.compile(r"[-+]?(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][-+]?\d+)?", re.ASCII)
_RFC_3339: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:[.,]\d+)?(?:Z|[-+]\d\d:\d\d)", re.ASCII)
#: How clients that are written in Go spell the earliest and the latest time.
_EXTREME_TIMES: Final = {
    "-292273086-05-16T16:47:06Z": -MILLISECONDS_MAX,
    "292277025-08-18T07:12:54.999999999Z": MILLISECONDS_MAX,
}
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_UNITS_MS: Final = {"y": 365 * 86_400_000, "w": 7 * 86_400_000, "d": 86_400_000, "h": 3_600_000, "m": 60_000}
_UNITS_MS.update(s=1000, ms=1)
_DURATION: Final = re.compile("".join(rf"(?:(\d{{1,18}}){unit})?" for unit in _UNITS_MS), re.ASCII)
_INTEGER: Final = re.compile(r"[-+]?\d{1,19}", re.ASCII)
_ESCAPED_NAME: Final = re.compile(r"U__(?:[^_]|__|_[0-9a-fA-F]{1,6}_)*")
_ESCAPE: Final = re.compile(r"_([0-9a-fA-F]*)_")


class Parameters:
    """The parameters of a URL's query and of a form. Every method raises BadRequest for a value that is invalid.

    If a parameter is repeated, its first value counts, and the form comes first. An empty value is the same as none.
    """

    def __init__(self, query: str, form: bytes = b"") -> None:
        self._values: dict[str, list[str]] = {}
        try:
            for text in (form.decode(), query.encode("latin-1").decode()):
                pairs = parse_qsl(
                    text, keep_blank_values=True, errors="strict", max_num_fields=PROMQL_API_PARAMETERS_MAX
                )
                for name, value in pairs:
                    self._values.setdefault(name, []).append(value)
        except UnicodeError:
            raise BadRequest("error parsing form values: they are not UTF-8") from None
        except ValueError:
            raise BadRequest(f"A request may have {PROMQL_API_PARAMETERS_MAX:,} parameters") from None

    def list_values(self, name: str) -> list[str]:
        """Return all values of a parameter that may be repeated."""
        return self._values.get(name, [])

    def text(self, name: str) -> str:
        """Return a parameter's value, or an empty string."""
        return next(iter(self.list_values(name)), "")

    def time_ms(self, name: str, *, default: int | None = None) -> int:
        """Return a time that is given in seconds since 1970 or as in RFC 3339. Without a default, it is required."""
        return self._read(name, _parse_time, "a valid timestamp", default)

    def duration_ms(self, name: str, *, default: int | None = None) -> int:
        """Return a duration that is given in seconds or like ``1h30m``. Without a default, it is required."""
        return self._read(name, _parse_duration, "a valid duration", default)

    def integer(self, name: str, *, default: int) -> int:
        """Return a whole number."""
        return self._read(name, lambda text: int(text) if _INTEGER.fullmatch(text) else None, "an integer", default)

    def limit(self) -> int:
        """Return the most series or names that the client wants, or 0 for all."""
        if (limit := self.integer("limit", default=0)) < 0:
            raise invalid_parameter("limit", "limit must be non-negative")
        return limit

    def period_ms(self) -> tuple[int, int]:
        """Return the optional ``start`` and ``end``. Without them, the period has all times."""
        return self.time_ms("start", default=-MILLISECONDS_MAX), self.time_ms("end", default=MILLISECONDS_MAX)

    def steps_ms(self) -> tuple[int, int, int]:
        """Return the ``start``, ``end`` and ``step`` of a range query."""
        start, end = self.time_ms("start"), self.time_ms("end")
        if end < start:
            raise invalid_parameter("end", "end timestamp must not be before start time")
        if (step := self.duration_ms("step")) <= 0:
            reason = "zero or negative query resolution step widths are not accepted. Try a positive integer"
            raise invalid_parameter("step", reason)
        if (end - start) // step > PROMQL_API_POINTS_MAX:
            raise BadRequest(
                f"exceeded maximum resolution of {PROMQL_API_POINTS_MAX:,} points per timeseries. "
                "Try decreasing the query resolution (?step=XX)"
            )
        return start, end, step

    def _read(self, name: str, parse: Callable[[str], int | None], kind: str, default: int | None) -> int:
        text = self.text(name)
        if (value := parse(text) if text else default) is None:
            raise invalid_parameter(name, f'cannot parse "{shorten(text)}" to {kind}')
        return value


def invalid_parameter(name: str, reason: str) -> BadRequest:
    """Return the error for a parameter, in Prometheus' words."""
    return BadRequest(f'invalid parameter "{name}": {reason}')


def unescape_name(name: str) -> str:
    """Return the label name that a part of a path stands for, as ``U__http_2e_method`` does for ``http.method``.

    A name without that prefix, or with a malformed escape, stands for itself.
    """
    if not _ESCAPED_NAME.fullmatch(name):
        return name
    try:
        text = _ESCAPE.sub(lambda found: chr(int(found[1], 16)) if found[1] else "_", name.removeprefix("U__"))
        text.encode()
    except ValueError:  # The number is a surrogate, or lies beyond Unicode.
        return name
    return text


def _parse_time(text: str) -> int | None:
    if not _RFC_3339.fullmatch(text):
        return _EXTREME_TIMES.get(text) or _parse_seconds(text)
    try:
        return (datetime.fromisoformat(text) - _EPOCH) // timedelta(milliseconds=1)
    except ValueError:
        return None


def parse_units_ms(text: str) -> int | None:
    """Return the milliseconds of a duration such as ``1h30m``, or None if the text has another form."""
    if (found := _DURATION.fullmatch(text)) is None:
        return None
    return sum(int(count) * unit for count, unit in zip(found.groups("0"), _UNITS_MS.values(), strict=True))


def _parse_duration(text: str) -> int | None:
    if (total := parse_units_ms(text)) is None:
        total = _parse_seconds(text)
    return total if total is not None and abs(total) < MILLISECONDS_MAX else None


def _parse_seconds(text: str) -> int | None:
    """Return seconds as the nearest milliseconds within ``MILLISECONDS_MAX``, or None if the text is not a number."""
    if not _NUMBER.fullmatch(text) or not math.isfinite(seconds := float(text)):
        return None
    fraction, whole = math.modf(abs(seconds))
    return int(math.copysign(min(int(whole) * 1000 + int(fraction * 1000 + 0.5), MILLISECONDS_MAX), seconds))
