"""``cratepy import-prometheus``: copies the history of a Prometheus server by remote read and remote write.

The samples are copied in the order of time, one window after the other. A sample that is already stored is skipped, so
the command can be repeated, and can overlap with what Prometheus sends by itself.
"""

from __future__ import annotations

import base64
import http.client
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from typing import Any, Final
from urllib.parse import quote, unquote, urlsplit

import pyarrow as pa
from google.protobuf.message import DecodeError

from cratepy.errors import BadRequest, BodyTooLarge
from cratepy.limits import KIB, MIB
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher
from cratepy.runtime.clock import Clock
from cratepy.server.cli.commands.client import RequestFailed
from cratepy.sql.promql.parser import parse_selector
from cratepy.support.tls import create_client_context
from cratepy.telemetry.decoders.compression import decompress
from cratepy.telemetry.decoders.prometheus.messages import ReadRequest, ReadResponse, WriteRequest

#: ``cratepy import-prometheus`` reads windows of about so many samples, and writes them in requests of this size.
PROMETHEUS_IMPORT_READ_SAMPLES: Final = 2_000_000
PROMETHEUS_IMPORT_READ_BYTES_MAX: Final = 1024 * MIB
PROMETHEUS_IMPORT_WINDOW_MS_MAX: Final = 2 * 3_600_000
PROMETHEUS_IMPORT_WRITE_BYTES: Final = 512 * KIB
#: It sends a request so often, with pauses that double from one second.
PROMETHEUS_IMPORT_ATTEMPTS_MAX: Final = 8
PROMETHEUS_IMPORT_TIMEOUT_S: Final = 300.0
#: The operators of matchers, in the order of their numbers in remote read.
_OPERATORS: Final = ("=", "!=", "=~", "!~")
_HEADERS: Final = {"Content-Type": "application/x-protobuf", "Content-Encoding": "snappy"}
_FIRST_WINDOW_MS: Final = 60_000
_MESSAGE_BYTES: Final = 500
_CONNECTIONS: Final[dict[str, Callable[..., http.client.HTTPConnection]]] = {
    "http": http.client.HTTPConnection,
    "https": lambda address, timeout: http.client.HTTPSConnection(
        address, timeout=timeout, context=create_client_context()
    ),
}


class Endpoint:
    """A URL that takes compressed protobuf messages. Its methods raise RequestFailed."""

    def __init__(self, url: str, path: str, *, user: str | None = None, password: str = "") -> None:
        """Without ``user``, the login is that in the URL, if it has one."""
        self._headers = dict(_HEADERS)
        try:
            parts = urlsplit(url if "://" in url else f"http://{url}")
            address = parts.netloc.rpartition("@")[2]
            self._connection = _CONNECTIONS[parts.scheme](address, timeout=PROMETHEUS_IMPORT_TIMEOUT_S)
        except (KeyError, ValueError, http.client.InvalidURL) as error:
            raise RequestFailed("a server needs an address like http://127.0.0.1:9090") from error
        if user is None and parts.username:
            user, password = unquote(parts.username), unquote(parts.password or "")
        if user is not None:
            self._headers["Authorization"] = f"Basic {base64.b64encode(f'{user}:{password}'.encode()).decode()}"
        self._target = parts.path.rstrip("/") + path
        self.url = f"{parts.scheme}://{address}{self._target}"

    def post(self, message: Any) -> bytes:
        """Return the body of the reply. The request is repeated while the server is unreachable or unavailable."""
        body, attempt = pa.compress(message.SerializeToString(), "snappy", asbytes=True), 0
        while True:
            try:
                self._connection.request("POST", self._target, body, self._headers)
                reply = self._connection.getresponse()
                status, text = reply.status, reply.read()
            except (OSError, http.client.HTTPException) as error:
                self._connection.close()
                status, text = 0, str(error).encode()
            if 200 <= status < 300:
                return text
            answer = f"answers {status}" if status else "does not answer"
            problem = f"{self.url} {answer}: {text[:_MESSAGE_BYTES].decode(errors='replace').strip()!r}"
            if (attempt := attempt + 1) == PROMETHEUS_IMPORT_ATTEMPTS_MAX or status not in (
                0,
                429,
                502,
                503,
                504,
            ):
                raise RequestFailed(problem, status)
            print(f"{problem}. Trying again.", file=sys.stderr)
            time.sleep(2 ** (attempt - 1))

    def close(self) -> None:
        self._connection.close()


def format_write_path(schema: str | None) -> str:
    return "/api/v1/write" + (f"?schema={quote(schema, safe='')}" if schema else "")


def import_history(
    source: Endpoint, target: Endpoint, *, start: str, end: str | None, selector: str, clock: Clock
) -> None:
    """Copy the samples from ``start`` to ``end``, and print the progress. Raises RequestFailed or CrateError."""
    first_ms, last_ms = _parse_time("--start", start), clock.wall_ms() if end is None else _parse_time("--end", end)
    if last_ms < first_ms:
        raise RequestFailed("--start must be before --end, which is now by default")
    matchers = parse_selector(selector).matchers or (LabelMatcher(NAME_LABEL, "!=", ""),)
    window_ms, total, refusals = _FIRST_WINDOW_MS, 0, 0
    while first_ms <= last_ms:
        until_ms, count = min(first_ms + window_ms - 1, last_ms), 0
        try:
            for request, samples in _split(_read(source, matchers, first_ms, until_ms)):
                refusals += not _write(target, request)
                count += samples
        except RequestFailed, KeyboardInterrupt:
            print(f"To go on, run the command again with --start {_format_time(first_ms)}", file=sys.stderr)
            raise
        total += count
        if count:
            print(f"{total:,} samples up to {_format_time(until_ms)}", file=sys.stderr)
        # Prometheus builds a reply in memory. An empty time says nothing about the next, so the window grows slowly.
        fitting_ms = window_ms * PROMETHEUS_IMPORT_READ_SAMPLES // max(count, 1)
        longest_ms = PROMETHEUS_IMPORT_WINDOW_MS_MAX if count else max(window_ms, 10 * _FIRST_WINDOW_MS)
        first_ms, window_ms = until_ms + 1, max(1_000, min(fitting_ms, 2 * window_ms, longest_ms))
    if refusals:
        raise RequestFailed(f"{total:,} samples were sent, but some were refused in {refusals:,} of the requests")
    print(f"{total:,} samples were copied")


def _read(source: Endpoint, matchers: Sequence[LabelMatcher], first_ms: int, last_ms: int) -> Iterable[Any]:
    """Return the series that have samples from the first to the last millisecond."""
    conditions = [
        {"type": _OPERATORS.index(matcher.operator), "name": matcher.name, "value": matcher.value}
        for matcher in matchers
    ]
    query = {"start_timestamp_ms": first_ms, "end_timestamp_ms": last_ms, "matchers": conditions}
    reply = source.post(ReadRequest(queries=[query]))
    try:
        message = decompress(reply, "snappy", bytes_max=PROMETHEUS_IMPORT_READ_BYTES_MAX)
        (result,) = ReadResponse.FromString(message).results
    except BodyTooLarge:
        raise RequestFailed(f"{source.url} has too many series for one reply. Divide them with --match") from None
    except BadRequest, DecodeError, ValueError:
        raise RequestFailed(f"{source.url} does not answer like Prometheus' remote read") from None
    series: Iterable[Any] = result.timeseries
    return series


def _split(series: Iterable[Any]) -> Iterator[tuple[Any, int]]:
    """Yield requests of remote write with these series, and the number of samples in each."""
    request, samples, size_bytes = WriteRequest(), 0, 0
    for time_series in series:
        if count := len(time_series.samples) + len(time_series.histograms):
            request.timeseries.append(time_series)
            samples, size_bytes = samples + count, size_bytes + time_series.ByteSize()
        if size_bytes >= PROMETHEUS_IMPORT_WRITE_BYTES:
            yield request, samples
            request, samples, size_bytes = WriteRequest(), 0, 0
    if samples:
        yield request, samples


def _write(target: Endpoint, request: Any) -> bool:
    """Return False if some samples were refused. The others are then stored, and no repetition would help."""
    try:
        target.post(request)
    except RequestFailed as error:
        if error.status != http.client.BAD_REQUEST:
            raise
        print(error, file=sys.stderr)
        return False
    return True


def _parse_time(option: str, text: str) -> int:
    try:
        given = datetime.fromisoformat(text)
    except ValueError:
        raise RequestFailed(f"{option} needs a time like 2026-01-31 or 2026-01-31T10:00:00Z") from None
    return round(given.replace(tzinfo=given.tzinfo or UTC).timestamp() * 1000)


def _format_time(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
