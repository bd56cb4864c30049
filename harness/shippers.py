"""Encodes log records as shippers send them: for Loki's push API, for Elasticsearch's ``_bulk`` and as JSON lines."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from harness.prometheus import compress, encode_fields

#: The labels of a stream, and its entries: a time in nanoseconds, a line and structured metadata.
Stream = tuple[Mapping[str, str], Sequence[tuple[int, str, Mapping[str, str]]]]


def encode_loki_json(streams: Iterable[Stream]) -> bytes:
    """Return a push request in JSON."""
    encoded = [
        {"stream": labels, "values": [[str(time), line, *([more] if more else [])] for time, line, more in entries]}
        for labels, entries in streams
    ]
    return json.dumps({"streams": encoded}).encode()


def encode_loki_message(streams: Iterable[Stream]) -> bytes:
    """Return a push request in protobuf, without its compression."""

    def encode_entry(time_ns: int, line: str, metadata: Mapping[str, str]) -> bytes:
        pairs = ((3, encode_fields((1, name), (2, value))) for name, value in metadata.items())
        return encode_fields((1, encode_fields((1, time_ns // 10**9), (2, time_ns % 10**9))), (2, line), *pairs)

    def format_labels(labels: Mapping[str, str]) -> str:
        return ", ".join(f"{name}={json.dumps(value, ensure_ascii=False)}" for name, value in labels.items())

    return b"".join(
        encode_fields(
            (1, encode_fields((1, f"{{{format_labels(labels)}}}"), *((2, encode_entry(*one)) for one in own)))
        )
        for labels, own in streams
    )


def encode_loki_protobuf(streams: Iterable[Stream]) -> bytes:
    """Return a push request in protobuf and Snappy."""
    return compress(encode_loki_message(streams))


def encode_lines(documents: Iterable[Any]) -> bytes:
    """Return JSON lines."""
    return "".join(f"{json.dumps(document)}\n" for document in documents).encode()


def encode_bulk(documents: Iterable[Any]) -> bytes:
    """Return a bulk request that creates the documents."""
    return encode_lines(line for document in documents for line in ({"create": {}}, document))
