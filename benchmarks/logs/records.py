"""Generates the log records of 200 pods, and encodes them in each protocol of shippers."""

from __future__ import annotations

import functools
import random
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

import orjson
import xxhash

from harness import prometheus
from harness.prometheus import encode_fields, encode_varint

SERVICES, USERS = 40, 200_000
#: The records of one request. They come from 20 pods.
REQUEST_RECORDS: Final = 2_000
_PODS, _PODS_PER_REQUEST, _RECORDS_PER_TRACE = 200, 20, 4
#: The records span 22 hours from noon of 2026-01-01, and so two partitions.
_START_NS, _SPAN_NS = 1_767_268_800 * 10**9, 80_000 * 10**9
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
#: The share of each kind of line in percent. The last is the error.
_LINES: Final = {
    "GET /api/v2/orders/{order} completed with status 200 in {number} ms": 40,
    "cache miss for order {order}, loading it from shard {shard}": 20,
    "published event order.updated for {order} to partition {shard} at offset {index}": 20,
    "connection to db-{shard}.internal:5432 reused after {number} ms idle, order {order}": 10,
    "com.example.billing.InvoiceWriter wrote {number} bytes for {order}": 9,
    "retrying payment of {order}: upstream timeout after {number} ms (attempt {shard})": 1,
}
_SEVERITY_NUMBERS: Final = {"INFO": 9, "ERROR": 17}
_PROTOBUF, _JSON_LINES = {"Content-Type": "application/x-protobuf"}, {"Content-Type": "application/x-ndjson"}


class Record(NamedTuple):
    time_ns: int
    severity: str
    body: str
    attributes: dict[str, str | int]
    trace_id: bytes
    span_id: bytes


#: The records of one request by their pods.
_Request = Mapping[int, list[Record]]


@dataclass(frozen=True, kw_only=True)
class Protocol:
    """A way to send records to cratepy."""

    name: str
    target: str
    headers: Mapping[str, str]
    encode: Callable[[_Request], bytes]


def make_trace_id(index: int) -> bytes:
    return xxhash.xxh3_128_digest(b"%d" % (index // _RECORDS_PER_TRACE))


def name_order(index: int) -> str:
    """Return the word that only this record has."""
    return f"ord{index * 7_919 % 100_000_007}"


def generate_requests(count: int) -> Iterator[_Request]:
    """Yield the requests of ``count`` records, which is a multiple of `REQUEST_RECORDS`."""
    lines, gap_ns = list(_LINES), _SPAN_NS // count
    for first in range(0, count, REQUEST_RECORDS):
        chance, request = random.Random(first), dict[int, list[Record]]()
        first_pod = first // REQUEST_RECORDS * _PODS_PER_REQUEST % _PODS
        for index, line in enumerate(chance.choices(lines, list(_LINES.values()), k=REQUEST_RECORDS), first):
            is_error = line is lines[-1]
            body = line.format(
                order=name_order(index), number=chance.randrange(900), shard=chance.randrange(16), index=index
            )
            attributes: dict[str, str | int] = {
                "thread.name": f"worker-{chance.randrange(8)}",
                "user.id": f"u{chance.randrange(USERS)}",
                "http.response.status_code": 504 if is_error else 200,
            }
            time_ns, severity = _START_NS + index * gap_ns, "ERROR" if is_error else "INFO"
            record = Record(time_ns, severity, body, attributes, make_trace_id(index), chance.randbytes(8))
            request.setdefault(first_pod + index // _RECORDS_PER_TRACE % _PODS_PER_REQUEST, []).append(record)
        yield request


@functools.cache
def _describe_pod(pod: int) -> dict[str, str]:
    service = f"svc-{pod * SERVICES // _PODS}"
    return {
        "service.name": service,
        "k8s.pod.name": f"{service}-{xxhash.xxh32_hexdigest(b'%d' % pod)}",
        "k8s.namespace.name": f"team-{pod // 25}",
        "k8s.node.name": f"node-{pod // 20}",
        "deployment.environment": "production",
    }


def _encode_otlp(request: _Request) -> bytes:
    groups = []
    for pod, records in request.items():
        resource = b"".join(_encode_attribute(1, *pair) for pair in _describe_pod(pod).items())
        scope = b"".join(map(_encode_log_record, records))
        groups.append((1, encode_fields((1, resource), (2, scope))))
    return encode_fields(*groups)


def _encode_log_record(record: Record) -> bytes:
    body = encode_fields((1, record.body))
    content = (
        b"\x09"  # The time is field 1, a fixed64.
        + record.time_ns.to_bytes(8, "little")
        + encode_fields((2, _SEVERITY_NUMBERS[record.severity]), (3, record.severity), (5, body))
        + b"".join(_encode_attribute(6, *pair) for pair in record.attributes.items())
        + encode_fields((9, record.trace_id), (10, record.span_id))
    )
    return b"\x12" + encode_varint(len(content)) + content


@functools.cache
def _encode_attribute(number: int, key: str, value: str | int) -> bytes:
    return encode_fields((number, encode_fields((1, key), (2, encode_fields((1 if type(value) is str else 3, value))))))


def _list_fields(record: Record) -> dict[str, str | int]:
    ids = {"trace_id": record.trace_id.hex(), "span_id": record.span_id.hex()}
    return {"level": record.severity, **record.attributes, **ids}


def _encode_push(request: _Request) -> bytes:
    """Encode Loki's push request as protobuf, with the fields of each record as its structured metadata."""
    streams = []
    for pod, records in request.items():
        labels = ", ".join(f'{name.replace(".", "_")}="{value}"' for name, value in _describe_pod(pod).items())
        entries = []
        for record in records:
            time = encode_fields(*enumerate(divmod(record.time_ns, 10**9), 1))
            pairs = ((3, encode_fields((1, name), (2, str(value)))) for name, value in _list_fields(record).items())
            entries.append((2, encode_fields((1, time), (2, record.body), *pairs)))
        streams.append((1, encode_fields((1, f"{{{labels}}}"), *entries)))
    return prometheus.compress(encode_fields(*streams))


def _encode_documents(prefix: bytes, request: _Request) -> bytes:
    """Encode a line of JSON for each record, each after the prefix."""
    lines = []
    for pod, records in request.items():
        for record in records:
            time = _EPOCH + timedelta(microseconds=record.time_ns // 1000)
            document = {"@timestamp": time, "message": record.body, **_list_fields(record), **_describe_pod(pod)}
            lines.append(prefix + orjson.dumps(document, option=orjson.OPT_APPEND_NEWLINE))
    return b"".join(lines)


OTLP: Final = Protocol(name="OTLP", target="/v1/logs", headers=_PROTOBUF, encode=_encode_otlp)
OTHER_PROTOCOLS: Final = (
    Protocol(name="Loki's push", target="/loki/api/v1/push", headers=_PROTOBUF, encode=_encode_push),
    Protocol(
        name="_bulk",
        target="/elasticsearch/_bulk",
        headers=_JSON_LINES,
        encode=functools.partial(_encode_documents, b'{"create":{"_index":"logs"}}\n'),
    ),
    Protocol(
        name="JSON lines", target="/jsonlines", headers=_JSON_LINES, encode=functools.partial(_encode_documents, b"")
    ),
)
