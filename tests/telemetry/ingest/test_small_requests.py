"""Tests which requests of logs are decoded on the event loop, and that they give the same rows there."""

from __future__ import annotations

import gzip
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
import trio

from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.batches import TupleBatch
from cratepy.protocols.http.requests import Request
from cratepy.resources.work_budget import is_on_event_loop
from cratepy.statements.session.session import Session
from cratepy.telemetry.decoders.otlp.decoder import decode_export_request
from cratepy.telemetry.decoders.shippers.json_lines import decode_json_lines
from cratepy.telemetry.decoders.shippers.loki import decode_protobuf_push
from cratepy.telemetry.decoders.shippers.parameters import Target, read_field_names
from cratepy.telemetry.ingest.calls import Call, IngestLoad
from harness.prometheus import encode_fields
from tests.named_limits import limits
from tests.resources.ledgers import limit_memory
from tests.server.fakes import Fakes

_TEXT = "GET /basket took 12 ms " * 8
_LINE = b'{"time":"2026-01-01T00:00:00.123456Z","level":"info","host":"a","n":1,"message":"%b"}\n' % _TEXT.encode()
_read_lines = partial(decode_json_lines, names=read_field_names({}))
_read_push = partial(decode_protobuf_push, tenant="")


def _read_export(body: bytes, target: Target) -> Any:
    options = {name: getattr(target, name) for name in ("schema", "now_us", "allowance", "tuples_max")}
    return decode_export_request(body, signal="logs", is_json=False, **options)


def _encode_export(record: bytes, count: int) -> bytes:
    return encode_fields((1, encode_fields((2, encode_fields((2, record)) * count))))


def _encode_push(line: str, count: int) -> bytes:
    return encode_fields((1, encode_fields((1, '{app="a"}'), *[(2, encode_fields((2, line)))] * count)))


@pytest.fixture(autouse=True)
def _empty_accounts(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_memory(monkeypatch, 0)


@pytest.mark.parametrize(
    ("read", "body", "stays"),
    [
        pytest.param(_read_lines, _LINE * 50, True, id="50 lines"),
        pytest.param(_read_push, _encode_push(_TEXT, 50), True, id="50 entries"),
        pytest.param(_read_export, _encode_export(encode_fields((5, encode_fields((1, _TEXT)))), 50), True, id="OTLP"),
        pytest.param(_read_lines, _LINE * 500, False, id="large when unpacked"),
        pytest.param(_read_lines, b"a\n" * 1_000, False, id="tiny lines"),
        pytest.param(_read_lines, b'{"a":[%b1]}' % (b"1," * 9_000), False, id="many values"),
        pytest.param(_read_push, _encode_push("a", 1_000), False, id="tiny entries"),
        pytest.param(_read_export, _encode_export(b"", 1_000), False, id="empty records"),
        pytest.param(_read_export, _encode_export(b"\x32\x00" * 9_000, 1), False, id="empty attributes"),
    ],
)
def test_only_little_work_stays_on_the_event_loop(read: Callable[..., Any], body: bytes, stays: bool) -> None:
    load, headers = IngestLoad(), {"content-encoding": "gzip"}
    request = Request(
        method="POST",
        path="/",
        query="",
        headers=headers,
        body=gzip.compress(body),
        is_kept_alive=True,
        is_http_1_0=False,
    )

    async def serve() -> tuple[bool, bool, list[Any]]:
        session = Session(Fakes().services(), user="crate", aborts_transactions=False, protocol="http")
        call = Call(request, session, load, body_bytes_max=limits.MIB)
        target = Target(
            schema="otel", now_us=18 * 10**14, allowance=call.allowance, keys={}, tuples_max=limits.FEW_ROWS_MAX
        )
        with load.admit(call):
            ((batch,), _), has_stayed = await call.decode_logs(lambda data: (read(data, target), is_on_event_loop()))
        is_tuples = isinstance(batch, TupleBatch)
        return has_stayed, is_tuples, (batch.to_batch(range(len(batch.rows))) if is_tuples else batch).rows.to_pylist()

    (has_first_stayed, _, wanted), (has_stayed, is_tuples, rows) = trio.run(serve), trio.run(serve)
    assert not has_first_stayed, "the first request imports the decoder"
    assert (has_stayed, rows) == (stays, wanted)
    assert is_tuples or not stays
    assert (load.decoded.reserved_bytes, load.turns.held) == (0, 0)


def test_a_request_without_memory_for_the_details_of_its_lines_is_decoded_without_them() -> None:
    line = b'192.0.2.7 - - [23/Mar/2026:09:00:01 +0000] "GET /%b HTTP/1.1" 200 9\n' % (b"a" * 2_000)
    request = Request(
        method="POST", path="/", query="", headers={}, body=line * 2_000, is_kept_alive=True, is_http_1_0=False
    )

    async def has_details(bytes_max: int) -> bool:
        load = IngestLoad()
        session = Session(Fakes().services(), user="crate", aborts_transactions=False, protocol="http")
        call = Call(request, session, load, body_bytes_max=8 * limits.MIB)
        call.allowance.bytes_max = bytes_max
        target = Target(schema="otel", now_us=18 * 10**14, allowance=call.allowance, keys={})
        with load.admit(call):
            (batch,), _ = await call.decode_logs(lambda data: _read_lines(data, target))
        assert (len(batch.rows), load.decoded.reserved_bytes, load.turns.held) == (2_000, 0, 0)
        return "status" in batch.flat.keys["attributes"]

    plain = Target(schema="otel", now_us=18 * 10**14, allowance=Allowance(), keys={}, reads_details=False)
    _read_lines(request.body, plain)
    needed_bytes = plain.allowance.used_bytes + len(request.body) + 2 * limits.MIB
    assert not trio.run(has_details, needed_bytes)
    assert trio.run(has_details, 2 * needed_bytes)
