"""Serves OTLP over HTTP: ``/v1/logs``, ``/v1/traces`` and ``/v1/metrics``.

The statuses and bodies follow the "OTLP Specification", section "OTLP/HTTP Response". A request of which some records
are refused gets the status 200 and reports a partial success, so that it is not sent again.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.protocols.decoding.batches import Batch, Outcome, TableBatch
from cratepy.protocols.http.requests import BodyRefused, Refusal, Request
from cratepy.telemetry.decoders.otlp.replies import encode_export_response, encode_status
from cratepy.telemetry.ingest.calls import Call
from cratepy.telemetry.ingest.endpoint import Endpoint, Reply
from cratepy.telemetry.ingest.log_tables import choose_log_reading

_DEFAULT_SCHEMA: Final = "otel"
_PROTOBUF: Final = "application/x-protobuf"
_JSON: Final = "application/json"


def choose_schema(call: Call) -> str:
    """Return the schema that a request names for OTLP's tables, or the default."""
    # An exporter may drop the query string of its URL, but every exporter can send a header.
    return call.query.get("schema") or call.read_header("default-schema") or _DEFAULT_SCHEMA


async def _export(call: Call, *, signal: str, table: str, noun: str, rejected_field: str) -> Reply:
    """Write the records of one request, and report those that were refused."""
    media_type = _read_media_type(call.request)
    if media_type not in (_PROTOBUF, _JSON):
        raise BodyRefused(Refusal(415, f"Content-Type must be {_PROTOBUF} or {_JSON}"))
    is_json, schema = media_type == _JSON, choose_schema(call)
    call.check_may_write(schema)
    keys = call.find_keys(schema, [table])
    may_lose_deltas = signal == "metrics" and "point_id" not in keys.get(table, ("point_id",))
    reads_bodies, reads_details = choose_log_reading(call, schema) if signal == "logs" else (False, False)

    def decode(body: bytes) -> tuple[list[Batch], Outcome]:
        from cratepy.telemetry.decoders.otlp.decoder import decode_export_request

        return decode_export_request(
            body,
            signal=signal,
            is_json=is_json,
            schema=schema,
            now_us=call.arrival_us,
            allowance=call.allowance,
            keys=keys,
            reads_bodies=reads_bodies,
            reads_details=reads_details,
            cache=call.known_series,
            tuples_max=0 if may_lose_deltas else limits.FEW_ROWS_MAX,
        )

    batches, outcome = await (call.decode_logs(decode) if signal == "logs" else call.decode(decode, predict=None))
    await call.write(batches, outcome)
    if outcome.skipped and may_lose_deltas and isinstance(batches[0], TableBatch):
        from cratepy.telemetry.ingest.lost_deltas import report_lost_deltas

        await report_lost_deltas(call.session, batches[0], outcome)
    if outcome.skipped and signal == "traces":
        from cratepy.telemetry.ingest.lost_spans import report_lost_spans

        await report_lost_spans(call.session, batches[0], outcome)
    message = "; ".join([outcome.describe(noun), *outcome.warnings] if outcome.refused else outcome.warnings)
    body = encode_export_response(
        rejected_field=rejected_field, rejected=outcome.refused, message=message, is_json=is_json
    )
    return Reply(200, body, media_type)


def _describe_error(request: Request, status: int, error: CrateError) -> Reply:
    """Return an error in the encoding of the request."""
    is_json = _read_media_type(request) == _JSON
    return Reply(status, encode_status(error.message, is_json=is_json), _JSON if is_json else _PROTOBUF)


def _read_media_type(request: Request) -> str:
    return request.headers.get("content-type", "").partition(";")[0].strip().lower()


def _declare_endpoint(signal: str, table: str, noun: str, rejected_field: str) -> Endpoint:
    return Endpoint(
        handle=partial(_export, signal=signal, table=table, noun=noun, rejected_field=rejected_field),
        describe_error=_describe_error,
        protocol="otlp",
    )


LOGS: Final = _declare_endpoint("logs", "logs", "log record", "rejectedLogRecords")
TRACES: Final = _declare_endpoint("traces", "spans", "span", "rejectedSpans")
METRICS: Final = _declare_endpoint("metrics", "metrics", "data point", "rejectedDataPoints")
