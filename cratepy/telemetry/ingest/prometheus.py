"""Serves Prometheus' remote write 1.0 and 2.0 at ``/api/v1/write``, and its remote read at ``/api/v1/read``.

A request of which some records are refused gets the status 400 after the others are written. Prometheus logs the body
of that reply, and does not send the request again.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from cratepy import limits
from cratepy.errors import BadRequest, MissingPrivilege, NotJoined
from cratepy.model.catalog.roles import Access
from cratepy.protocols.decoding.batches import Batch, Outcome, table_name
from cratepy.protocols.http.requests import BodyRefused, Refusal
from cratepy.telemetry.ingest.calls import Call
from cratepy.telemetry.ingest.endpoint import Endpoint, Reply, describe_as_text

if TYPE_CHECKING:
    from cratepy.telemetry.ingest.remote_read import RemoteRead

#: The largest request of remote read, after decompression.
REMOTE_READ_REQUEST_BYTES_MAX: Final = limits.MIB

_DEFAULT_SCHEMA: Final = "prometheus"
#: A client such as vmalert appends its own path to the URL that it queries, which may choose a schema.
WRITE_IN_SCHEMA: Final = re.compile(r"/schemas/(?P<schema>[^/,]+)/api/v1/write")
_PROTOBUF: Final = "application/x-protobuf"
#: The version of remote write by the name of its message.
_VERSIONS: Final = {"prometheus.WriteRequest": 1, "io.prometheus.write.v2.Request": 2}
#: The tables whose written rows a reply of version 2.0 counts. Their names are also those in its headers.
_COUNTED_TABLES: Final = ("samples", "histograms", "exemplars")


async def _write(call: Call) -> Reply:
    """Write the records of one request. The status is 400 if some of them were refused."""
    version = _read_version(call.request.headers.get("content-type") or _PROTOBUF)
    schema = _choose_schema(call)
    call.check_may_write(schema)
    keys = call.find_keys(schema, _COUNTED_TABLES)

    def decode(body: bytes) -> tuple[list[Batch], Outcome]:
        from cratepy.telemetry.decoders.prometheus.remote_write import decode_write_request

        return decode_write_request(
            body,
            schema=schema,
            version=version,
            allowance=call.allowance,
            keys=keys,
            cache=call.known_series,
            tuples_max=limits.FEW_ROWS_MAX,
        )

    batches, outcome = await call.decode(decode, predict=None)
    await call.write(batches, outcome)
    written, headers = {table.name: count for table, count in outcome.written_by_table.items()}, ""
    for table in _COUNTED_TABLES if version == 2 else ():
        headers += f"x-prometheus-remote-write-{table}-written: {written.get(table, 0)}\r\n"
    # Prometheus keeps the first of the samples with one time too, and its senders expect no error.
    is_refused = outcome.refused > outcome.repeated
    if outcome.refused and not is_refused:
        outcome.warnings.insert(0, outcome.describe("sample"))
    if is_refused:
        return replace(describe_as_text(call.request, 400, BadRequest(outcome.describe("sample"))), headers=headers)
    return Reply(204, headers=headers)


def _read_version(content_type: str) -> int:
    """Return the version of remote write that a Content-Type names. Raises BodyRefused with the status 415."""
    media_type, *parameters = content_type.lower().replace(" ", "").replace('"', "").split(";")
    named = {parameter.removeprefix("proto=") for parameter in parameters if parameter.startswith("proto=")}
    for message, version in _VERSIONS.items():
        if media_type == _PROTOBUF and named <= {message.lower()}:
            return version
    raise BodyRefused(Refusal(415, f"Content-Type must be {_PROTOBUF}, with proto={' or proto='.join(_VERSIONS)}"))


async def _read(call: Call) -> Reply:
    """Answer the queries of one request from the table of samples."""
    name = table_name(_choose_schema(call), "samples")
    cluster, user = call.session.services.cluster, call.session.user
    if not cluster.is_joined:
        raise NotJoined("node has not joined the cluster yet")
    if not Access(cluster.state.roles, user).may("DQL", name.schema, name.name):
        raise MissingPrivilege(f"Missing 'DQL' privilege on {name} for user '{user}'")

    def decode(body: bytes) -> RemoteRead:
        from cratepy.telemetry.ingest.remote_read import RemoteRead

        return RemoteRead(body, session=call.session, name=name, allowance=call.allowance)

    async with call.load.reads.hold():
        read = await call.decode(decode, predict=None)
        return Reply(200, await call.build_reply(read.run), _PROTOBUF, "content-encoding: snappy\r\n")


WRITE: Final = Endpoint(handle=_write, protocol="remote_write")
READ: Final = Endpoint(handle=_read, is_query=True, body_bytes_max=REMOTE_READ_REQUEST_BYTES_MAX)


def _choose_schema(call: Call) -> str:
    """Return the schema that the path or the parameter names, or the default one."""
    in_path = WRITE_IN_SCHEMA.fullmatch(call.request.path)
    return in_path["schema"] if in_path else call.query.get("schema") or _DEFAULT_SCHEMA
