"""Describes crowds of clients that are idle, have sent half a request, or do not read, on every route."""

from __future__ import annotations

import gzip
import hashlib
import json
import random
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from h2.connection import H2Connection

from harness import prometheus
from harness.grpc_client import METHODS, encode_frame
from harness.prometheus import encode_fields
from tests.protocols.postgres.frames import frame
from tests.server.postgres.wire import SYNC, execute, parse, plain_bind
from tests.stress.client import Client

MB: Final = 1_000_000
#: The rows of the table ``wide``, and the series of the metric ``build_ok``. Each has 4,000 characters.
WIDE_ROWS: Final = 3_000
NOW_S: Final = 1_769_900_000
_BLOB: Final = bytes(12 * MB)
_BLOB_PATH: Final = f"/_blobs/files/{hashlib.sha1(_BLOB).hexdigest()}"
_PROTOBUF: Final = {"Content-Type": "application/x-protobuf"}
_ARROW: Final = {"Content-Type": "application/vnd.apache.arrow.stream"}


@dataclass(frozen=True)
class Script:
    """The bytes that one client sends, after its login if it speaks PostgreSQL's protocol."""

    name: str
    data: bytes
    is_postgres: bool = False


@dataclass(frozen=True)
class Crowd:
    """Clients that take turns among the scripts, and then stay connected.

    Idle ones come one after the other and read their replies. The others come at once, and read next to nothing.
    """

    name: str
    scripts: Sequence[Script]
    count: int
    is_idle: bool = False
    #: The bytes at the end of each script that are sent very slowly or never.
    withheld_bytes: int = 0
    #: The least that each script must be answered with, for the crowd to test anything.
    reply_bytes: int = 0


def load_data(client: Client) -> None:
    """Create what the crowds read and write."""
    client.sql("CREATE BLOB TABLE files CLUSTERED INTO 1 SHARDS")
    client.request(_BLOB_PATH, _BLOB, {}, method="PUT")
    client.sql("CREATE TABLE sink (t text INDEX OFF STORAGE WITH (columnstore = false)) CLUSTERED INTO 1 SHARDS")
    client.sql("CREATE TABLE wide (n bigint, t text INDEX OFF) CLUSTERED INTO 1 SHARDS")
    client.sql(f"INSERT INTO wide SELECT n, n || repeat('w', 4000) FROM generate_series(1, {WIDE_ROWS}) AS g(n)")
    noise = random.Random(0).randbytes  # Remote read would compress anything else.
    for first in range(0, WIDE_ROWS, 500):
        labels = ({"__name__": "build_ok", "id": str(n), "note": noise(2000).hex()} for n in range(first, first + 500))
        series = b"".join(prometheus.encode_series(one, [(NOW_S * 1000, 1)]) for one in labels)
        client.request("/api/v1/write?schema=agents", prometheus.compress(series), prometheus.HEADERS)
    client.sql("REFRESH TABLE wide, agents.samples")


def list_crowds(*, is_mixed: bool) -> Iterator[Crowd]:
    """Yield crowds that would each take more than 512 MB. Unless they are mixed, each has one route."""
    for crowd in _build_mixed_crowds():
        if is_mixed:
            yield crowd
        else:
            yield from (replace(crowd, name=f"{crowd.name}, {one.name}", scripts=[one]) for one in crowd.scripts)


def _build_mixed_crowds() -> Iterator[Crowd]:
    """Build each crowd only when it is wanted, because its requests take up to several hundred megabytes."""
    yield Crowd("idle", list(_large_requests(4 * MB)), 150, is_idle=True)

    large = list(_large_requests(10 * MB))
    yield Crowd("half sent", [*large, *_unfinished_sequences(10 * MB), _grpc_calls(10 * MB)], 70, withheld_bytes=1000)

    chunked = [_to_chunked(script) for script in large if not script.is_postgres]
    yield Crowd("half sent in chunks", chunked, 70, withheld_bytes=1000)

    too_large = _http("line protocol", "POST /write?db=agents", b"#" * (95 * MB))
    yield Crowd("too large", [too_large, _to_chunked(too_large)], 8, withheld_bytes=1000)

    bomb = _http("SQL", "POST /_sql", gzip.compress(_statement("SELECT 1") + b" " * (90 * MB), 1), _encoded("gzip"))
    yield Crowd("compressed", [bomb], 8)

    yield Crowd("unread", list(_large_reads()), 50, reply_bytes=10 * MB)


def _large_requests(size: int) -> Iterator[Script]:
    """Yield a request of about this size for each route. They are cheap to serve, and some of them are refused."""
    text, noise = b"x" * size, random.Random(0).randbytes(size)
    padding, argument = encode_fields((15, noise)), _statement("SELECT length(?)", text.decode())
    yield _http("SQL", "POST /_sql", argument)
    yield _http("invalid SQL", "POST /_sql", argument[:-1])
    yield _http("compressed SQL", "POST /_sql", gzip.compress(argument, 0), _encoded("gzip"))
    yield _http("line protocol", "POST /write?db=agents", b"# " + text + b"\ncpu,host=a idle=1")
    yield _http("remote write", "POST /api/v1/write?schema=agents", prometheus.compress(padding), prometheus.HEADERS)
    yield _http("OTLP", "POST /v1/logs?schema=agents", padding, _PROTOBUF)
    yield _http("Loki", "POST /loki/api/v1/push?schema=agents", prometheus.compress(padding), _PROTOBUF)
    yield _http("_bulk", "POST /elasticsearch/_bulk?schema=agents", text)
    yield _http("JSON lines", "POST /jsonlines?schema=agents", b" " * size)
    yield _http("remote read", "POST /api/v1/read?schema=agents", prometheus.compress(padding), prometheus.HEADERS)
    yield _http("PromQL", "POST /api/v1/query", text, {"Content-Type": "application/x-www-form-urlencoded"})
    yield _http("upload", "POST /_upload/uploaded?format=parquet", noise)
    yield _http("Arrow", "POST /_upload/frames", noise, _ARROW)
    yield _http("blob", f"PUT {_BLOB_PATH}", noise)
    yield _http("metrics", "GET /metrics", text)
    yield _http("console", "GET /_console/console.css", text)
    select = parse("SELECT length($1)", "") + plain_bind("", values=(text,)) + execute()
    begin = parse("BEGIN", "") + plain_bind("") + execute()
    yield Script("Query", _query(b"SELECT 1 -- " + text), is_postgres=True)
    yield Script("Parse", parse(f"SELECT '{text.decode()}'", "") + SYNC, is_postgres=True)
    yield Script("Bind", select + SYNC, is_postgres=True)
    yield Script("Bind in a transaction", begin + select + SYNC, is_postgres=True)
    copy = _query(b"COPY wide (n) FROM STDIN") + frame(b"d", text) + frame(b"f", b"no\0")
    yield Script("COPY", copy, is_postgres=True)


def _unfinished_sequences(size: int) -> Iterator[Script]:
    """Yield complete messages that the node has to keep until another one follows."""
    piece, last = b"x" * (size // 200), _query(b" " * 1000)
    bind = parse("SELECT length($1)", "") + plain_bind("", values=(piece * 200,))
    batch = parse("DELETE FROM sink WHERE _id = $1", "") + (plain_bind("", values=(piece,)) + execute()) * 200
    yield Script("Bind without Execute", bind + last, is_postgres=True)
    yield Script("batch without Sync", batch + last, is_postgres=True)
    yield Script("row of COPY", _query(b"COPY sink FROM STDIN") + frame(b"d", piece) * 200, is_postgres=True)


def _grpc_calls(size: int) -> Script:
    """Return many calls on one connection, which each announce a message of this size and fill their first window."""
    connection = H2Connection()
    connection.initiate_connection()
    head = {":method": "POST", ":scheme": "http", ":path": METHODS["logs"], ":authority": "x"}
    beginning, frames = b"\0" + size.to_bytes(4) + bytes(16_000), []
    for stream_id in range(1, 60, 2):
        connection.send_headers(stream_id, [*head.items(), ("content-type", "application/grpc")])
        frames += [connection.data_to_send(), encode_frame(0, stream_id, beginning) * 4]
    return Script("gRPC", b"".join(frames))


def _large_reads() -> Iterator[Script]:
    """Yield a request for each route whose replies have about 12 MB, or pipelined requests for as much."""
    select = _statement("SELECT * FROM wide")
    read = prometheus.compress(prometheus.encode_query(0, NOW_S * 1000, [("__name__", "=", "build_ok")]))
    yield _http("SQL", "POST /_sql", select)
    yield _http("Arrow", "POST /_sql", select, {"Accept": _ARROW["Content-Type"]})
    yield _http("PromQL", f"GET /api/v1/query?schema=agents&query=build_ok&time={NOW_S}")
    yield _http("series", "GET /api/v1/series?schema=agents&match[]=build_ok")
    yield _http("remote read", "POST /api/v1/read?schema=agents", read, prometheus.HEADERS)
    yield _http("blob", f"GET {_BLOB_PATH}")
    yield Script("console", _http("", "GET /_console/console.js").data * 100)
    yield Script("Query", _query(b"SELECT * FROM wide"), is_postgres=True)
    yield Script("COPY", _query(b"COPY wide TO STDOUT"), is_postgres=True)
    pipelined = parse("SELECT repeat('x', $1::int)", "") + (plain_bind("", values=(b"100000",)) + execute()) * 120
    yield Script("pipelined Execute", pipelined + SYNC, is_postgres=True)


def _http(name: str, target: str, body: bytes = b"", headers: Mapping[str, str] = {}) -> Script:
    lines = "".join(f"{key}: {value}\r\n" for key, value in headers.items())
    return Script(name, f"{target} HTTP/1.1\r\nHost: x\r\n{lines}Content-Length: {len(body)}\r\n\r\n".encode() + body)


def _to_chunked(script: Script) -> Script:
    head, _, body = script.data.partition(b"\r\n\r\n")
    head = head.rpartition(b"\r\n")[0] + b"\r\nTransfer-Encoding: chunked\r\n\r\n"
    return Script(f"{script.name} in chunks", b"%b%x\r\n%b\r\n0\r\n\r\n" % (head, len(body), body))


def _encoded(encoding: str) -> dict[str, str]:
    return {"Content-Encoding": encoding}


def _statement(text: str, *arguments: str) -> bytes:
    return json.dumps({"stmt": text, "args": arguments}).encode()


def _query(text: bytes) -> bytes:
    return frame(b"Q", text + b"\0")
