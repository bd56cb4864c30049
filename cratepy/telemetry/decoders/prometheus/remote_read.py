"""Decodes a request of Prometheus' remote read, and encodes the response."""

from __future__ import annotations

import functools
from itertools import starmap
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa
from google.protobuf.unknown_fields import UnknownFieldSet

from cratepy import limits
from cratepy.errors import BadRequest, ParsingError
from cratepy.functions.promql.matchers import matches_missing_label
from cratepy.model.plan.promql import LabelMatcher
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.batches import shorten
from cratepy.resources.memory import Promise
from cratepy.support.records import dataclass
from cratepy.telemetry.decoders.fixed_tables import MalformedRecord
from cratepy.telemetry.decoders.prometheus.messages import NAME_LABEL, STALE_BITS, TIME_MS_MAX, TIME_MS_MIN, ReadRequest
from cratepy.telemetry.decoders.protobuf.encoding import encode_bytes_field
from cratepy.telemetry.decoders.protobuf.message_reader import MessageReader, check_kind
from cratepy.types.memory_checks import reserve

#: The matchers of a request, each of which may take a statement.
REMOTE_READ_MATCHERS_MAX: Final = 256
#: The series of a response and the bytes of their labels. The response is one message, which is built in memory.
REMOTE_READ_SERIES_MAX: Final = 200_000
REMOTE_READ_LABEL_BYTES_MAX: Final = 64 * limits.MIB
#: The operator for each type of matcher.
_OPERATORS: Final = ("=", "!=", "=~", "!~")
#: The response type that is one message with all samples. The only other type streams compressed chunks.
_SAMPLES_RESPONSE: Final = 0

#: The memory that a sample, a series, a label and a byte of labels take while the response is built.
_SAMPLE_BYTES, _SERIES_BYTES, _LABEL_BYTES, _TEXT_FACTOR = 100, 400, 250, 5
#: The copies that one step makes. The allowance does not know whether statements have filled the node meanwhile.
_COPIES: Final = 2
#: The samples that are encoded at once.
_SLICE_SAMPLES: Final = 16_384

_Labels = tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Query:
    """Asks for the series that satisfy all matchers, with their samples from the start up to and including the end."""

    start_ms: int
    end_ms: int
    matchers: tuple[LabelMatcher, ...]


def decode_read_request(body: bytes, allowance: Allowance | None = None) -> list[Query]:
    """Return the queries of a decompressed request. Raises BadRequest, or like ``Allowance.take``."""
    reader = MessageReader(ReadRequest, body, allowance=allowance or Allowance())
    try:
        request = reader.parse(reader.root)
        for query in request.queries:
            check_kind(query)
        if not request.queries and len(UnknownFieldSet(request)):
            raise MalformedRecord("It has no queries")
    except MalformedRecord as error:
        raise BadRequest(f"The body is not a remote read. A remote write goes to /api/v1/write. {error}") from None
    if _SAMPLES_RESPONSE not in (request.accepted_response_types or [_SAMPLES_RESPONSE]):
        raise BadRequest("The only supported response type is SAMPLES")
    if sum(len(query.matchers) or 1 for query in request.queries) > REMOTE_READ_MATCHERS_MAX:
        raise BadRequest(f"A request may have {REMOTE_READ_MATCHERS_MAX} matchers")
    return [
        Query(
            start_ms=min(max(query.start_timestamp_ms, TIME_MS_MIN), TIME_MS_MAX + 1),
            end_ms=min(max(query.end_timestamp_ms, TIME_MS_MIN - 1), TIME_MS_MAX),
            matchers=tuple(dict.fromkeys(map(_convert_matcher, query.matchers))),
        )
        for query in request.queries
    ]


def _convert_matcher(message: Any) -> LabelMatcher:
    """Check a matcher and return it. Raises BadRequest."""
    if message.type not in range(len(_OPERATORS)):
        raise BadRequest(f"The matcher for label {shorten(message.name)!r} has the unknown type {message.type}")
    matcher = LabelMatcher(message.name, _OPERATORS[message.type], message.value)
    try:
        matches_missing_label(matcher)
    except ParsingError as error:
        raise BadRequest(error.message.removeprefix("parse error: ")) from None
    return matcher


class ResponseBuilder:
    """Groups the rows that each query finds into series, within the limits for one request."""

    def __init__(self, allowance: Allowance | None = None) -> None:
        self._allowance = allowance or Allowance()
        #: The encoded result of each finished query.
        self._results: list[bytes] = []
        self._sample_count = self._series_count = self._label_bytes = 0
        #: The part of the labels that belongs to finished queries.
        self._encoded_label_bytes = 0
        #: The number of each series of the current query by its labels, and by the columns that it was read from.
        self._numbers: dict[_Labels, int] = {}
        self._numbers_by_columns: dict[tuple[str, str], int] = {}
        #: The series numbers, times and bits of the values of each batch of the current query.
        self._parts: list[np.ndarray] = []

    def add_rows(self, batch: pa.RecordBatch) -> None:
        """Add rows of the current query. Raises CrateError if the response would be too large.

        The columns are the metric, the labels as JSON, the time in milliseconds, the value, and whether the sample is a
        staleness marker. Only the first two may be NULL.
        """
        self._sample_count += batch.num_rows
        _check_limit(self._sample_count, limits.REMOTE_READ_SAMPLES_MAX, "samples")
        self._allowance.take(_SAMPLE_BYTES * batch.num_rows)
        reserve("a remote read", 0, work_bytes=_COPIES * batch.nbytes)
        metrics = batch.column(0).cast(pa.large_string()).fill_null("").dictionary_encode()
        labels = batch.column(1).cast(pa.large_string()).fill_null("{}").dictionary_encode()
        times, values, stale = (column.to_numpy(zero_copy_only=False) for column in batch.columns[2:])
        metric_names, label_texts = metrics.dictionary.to_pylist(), labels.dictionary.to_pylist()
        codes = metrics.indices.to_numpy().astype(np.int64) * len(label_texts) + labels.indices.to_numpy()
        distinct, indices = np.unique(codes, return_inverse=True)
        pairs = (divmod(code, len(label_texts)) for code in distinct.tolist())
        numbers = np.array([self._number_series(metric_names[metric], label_texts[text]) for metric, text in pairs])
        self._parts.append(np.stack([numbers[indices], times, np.where(stale, STALE_BITS, values.view(np.int64))]))

    def finish_query(self) -> None:
        """Add the result of the current query: its series sorted by their labels, each with its samples by time."""
        self._numbers_by_columns = {}
        size_bytes = self._label_bytes - self._encoded_label_bytes + sum(part.nbytes for part in self._parts)
        with Promise("a remote read", _COPIES * size_bytes):
            self._encoded_label_bytes = self._label_bytes
            series = self._encode_series()
            self._numbers, self._parts = {}, []  # The labels are freed before the series are copied.
            result = b"".join(series)
            del series
            self._results.append(encode_bytes_field(1, result))

    def _encode_series(self) -> list[bytes]:
        series: list[bytes] = []
        if self._parts:
            rows = np.concatenate(self._parts, axis=1)
            rows = rows[:, np.lexsort((rows[1], rows[0]))]
            # A user's own table without a primary key may hold a sample twice.
            numbers, times, bits = rows[:, np.diff(rows[:2], prepend=-1).any(axis=0)]
            del rows
            starts = range(0, len(times), _SLICE_SAMPLES)
            parts = [_encode_samples(times[at : at + _SLICE_SAMPLES], bits[at : at + _SLICE_SAMPLES]) for at in starts]
            samples = memoryview(b"".join([data for data, _ in parts]))
            offsets = np.concatenate([[0], *(sizes for _, sizes in parts)]).cumsum()
            bounds = offsets[np.searchsorted(numbers, np.arange(len(self._numbers) + 1))].tolist()
            del parts
            encode_label = functools.lru_cache(_SLICE_SAMPLES)(_encode_label)  # Series share most of their labels.
            for labels, number in sorted(self._numbers.items()):
                series_samples = samples[bounds[number] : bounds[number + 1]]
                series.append(encode_bytes_field(1, b"".join([*starmap(encode_label, labels), series_samples])))
        return series

    def encode(self) -> bytes:
        """Return the body of the response, compressed with Snappy."""
        with Promise("a remote read", _COPIES * sum(map(len, self._results))):
            return pa.compress(b"".join(self._results), codec="snappy", asbytes=True)

    def _number_series(self, metric: str, text: str) -> int:
        """Return the number of the series with this metric and these labels, which may be a new one."""
        number = self._numbers_by_columns.get((metric, text))
        if number is None:
            self._series_count += 1
            self._label_bytes += len(metric) + len(text)
            _check_limit(self._series_count, REMOTE_READ_SERIES_MAX, "series")
            _check_limit(self._label_bytes, REMOTE_READ_LABEL_BYTES_MAX, "bytes of labels")
            self._allowance.take(
                _SERIES_BYTES + _LABEL_BYTES * text.count('":') + _TEXT_FACTOR * (len(metric) + len(text))
            )
            found = {**msgspec.json.decode(text), NAME_LABEL: metric}
            labels = sorted((name, _format_label(value)) for name, value in found.items() if value not in (None, ""))
            number = self._numbers.setdefault(tuple(labels), len(self._numbers))
            self._numbers_by_columns[metric, text] = number
        return number


def _encode_label(name: str, value: str) -> bytes:
    return encode_bytes_field(1, encode_bytes_field(1, name.encode()) + encode_bytes_field(2, value.encode()))


def _encode_samples(times: np.ndarray, bits: np.ndarray) -> tuple[bytes, np.ndarray]:
    """Return samples as fields of a TimeSeries, and the size of each. As in protobuf 3, a zero is left out.

    Each sample is first laid out in full, and the bytes that it does not need are then dropped::

        0x12 size │ 0x09 value (8 bytes) │ 0x10 time (a varint of up to 10 bytes)
    """
    data: np.ndarray = np.empty((len(times), 22), np.uint8)
    is_used: np.ndarray = np.ones(data.shape, np.bool_)
    data[:, 0], data[:, 2], data[:, 11] = 0x12, 0x09, 0x10
    data[:, 3:11] = bits.astype("<i8").view(np.uint8).reshape(-1, 8)
    rests = times.astype(np.uint64)[:, None] >> np.arange(0, 64, 7, dtype=np.uint64)
    data[:, 12:] = (rests & 0x7F) | (rests > 0x7F) * np.uint8(0x80)
    is_used[:, 2:11], is_used[:, 11], is_used[:, 12:] = (bits != 0)[:, None], times != 0, rests != 0
    sizes = is_used.sum(axis=1)
    data[:, 1] = sizes - 2
    return data[is_used].tobytes(), sizes


def _format_label(value: Any) -> str:
    """Return a label's value as text. It has another type only if a user has declared or written it so."""
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()


def _check_limit(count: int, count_max: int, noun: str) -> None:
    if count > count_max:
        raise BadRequest(f"The response would have more than {count_max:,} {noun}. Ask for fewer series or less time.")
