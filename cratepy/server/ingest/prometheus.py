"""Serves Prometheus' remote write 1.0 at ``/api/v1/write``, and its remote read at ``/api/v1/read``.

A request of which some records are refused gets the status 400 after the others are written. Prometheus logs the body
of that reply, and does not send the request again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from cratepy import limits
from cratepy.errors import BadRequest
from cratepy.protocols.http.requests import BodyRefused, Refusal
from cratepy.protocols.ingest.batches import Outcome, TableBatch
from cratepy.server.ingest.calls import Call
from cratepy.server.ingest.endpoint import Endpoint, Reply

if TYPE_CHECKING:
    from cratepy.server.ingest.remote_read import RemoteRead

_DEFAULT_SCHEMA: Final = "prometheus"
_PROTOBUF: Final = "application/x-protobuf"
_WRITE_MESSAGE: Final = "prometheus.WriteRequest"


async def _write(call: Call) -> Reply:
    """Write the records of one request. Raises BadRequest if some of them were refused."""
    _check_content_type(call.request.headers.get("content-type") or _PROTOBUF)

    def decode(body: bytes) -> tuple[list[TableBatch], Outcome]:
        from cratepy.protocols.ingest.prometheus_write import decode_write_request

        return decode_write_request(body, schema=call.query.get("schema") or _DEFAULT_SCHEMA)

    outcome = await call.write(*await call.decode(decode))
    if outcome.refused:
        raise BadRequest(outcome.describe("sample"))
    return Reply(204)


def _check_content_type(content_type: str) -> None:
    """Raise BodyRefused unless the body is of version 1.0. The status 415 tells a sender of 2.0 to fall back to it."""
    media_type, *parameters = content_type.lower().replace(" ", "").replace('"', "").split(";")
    messages = {parameter.removeprefix("proto=") for parameter in parameters if parameter.startswith("proto=")}
    if media_type != _PROTOBUF or messages - {_WRITE_MESSAGE.lower()}:
        raise BodyRefused(Refusal(415, f"Only remote write 1.0 is supported: {_PROTOBUF};proto={_WRITE_MESSAGE}"))


async def _read(call: Call) -> Reply:
    """Answer the queries of one request from the table of samples."""

    def decode(body: bytes) -> RemoteRead:
        from cratepy.server.ingest.remote_read import RemoteRead

        return RemoteRead(body, session=call.session, schema=call.query.get("schema") or _DEFAULT_SCHEMA)

    read = await call.decode(decode)
    async with call.load.reads:
        return Reply(200, await read.run(), _PROTOBUF, "content-encoding: snappy\r\n")


WRITE: Final = Endpoint(handle=_write, protocol="remote_write")
READ: Final = Endpoint(handle=_read, body_bytes_max=limits.REMOTE_READ_REQUEST_BYTES_MAX)
