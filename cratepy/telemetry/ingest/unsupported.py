"""Counts and logs the HTTP requests of senders whose protocol or path is not served, so that an operator finds them."""

from __future__ import annotations

from cratepy.execution.ingest_counts import IngestCounts, IngestKey
from cratepy.protocols.decoding.batches import shorten
from cratepy.protocols.http.requests import Request
from cratepy.telemetry.decoders.foreign_senders import recognize_path


def count_unserved(request: Request, counts: IngestCounts, *, address: str) -> str:
    """Count a request that no route serves, if it brings data or has the path of another product.

    Return the advice for that product's users, or "". The request need not be authenticated, because the credentials
    of another product are seldom valid here.
    """
    protocol = recognize_path(request.path)
    if protocol is None and request.method not in ("POST", "PUT"):
        return ""
    name, advice = ("unknown", "") if protocol is None else (protocol.name, protocol.advice)
    error = f"{request.method} {shorten(request.path)} from {address} is not served. {advice}".rstrip()
    counts.add(IngestKey(protocol=name, outcome="refused", reason="unsupported"), 0, error=error)
    return advice
