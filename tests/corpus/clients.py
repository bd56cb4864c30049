"""Sends statements to a node over HTTP or the PostgreSQL protocol, and returns the answers in one common form."""

from __future__ import annotations

import http.client
import json
import re
from collections.abc import Callable, Sequence
from datetime import date
from decimal import Decimal
from typing import Any, Protocol

from psycopg import pq

from harness.processes import Node
from tests.corpus.answers import Answer, Failure, Rows

#: The number of prepared statements that a client keeps. The corpus has too many to keep them all.
_PREPARED_MAX = 50


class Client(Protocol):
    """One session of a node."""

    def ask(self, sql: str, args: Sequence[Any] = ()) -> Answer: ...

    def write(self, sql: str, rows: Sequence[Sequence[Any]]) -> Answer:
        """Execute the statement once per row of arguments. Return the first failure, or an empty result."""
        ...

    def close(self) -> None: ...


def connect(node: Node, protocol: str) -> Client:
    """Connect with a protocol: ``http``, or PostgreSQL's ``simple``, ``extended`` (parsed each time)
    or ``prepared``.
    """
    return HttpClient(node) if protocol == "http" else PostgresClient(node, protocol)


class HttpClient:
    """An HTTP client that sends every request on one connection, and so in one session."""

    def __init__(self, node: Node) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", node.http_port, timeout=120)

    def ask(self, sql: str, args: Sequence[Any] = ()) -> Answer:
        reply = self._post({"stmt": sql, "args": list(args)} if args else {"stmt": sql})
        if "error" in reply:
            return Failure(reply["error"]["message"], str(reply["error"]["code"]))
        return Rows(reply["rows"] if reply["cols"] else [])

    def write(self, sql: str, rows: Sequence[Sequence[Any]]) -> Answer:
        reply = self._post({"stmt": sql, "bulk_args": [list(row) for row in rows]})
        for result in (reply, *reply.get("results", ())):
            if "error" in result:
                return Failure(result["error"]["message"], str(result["error"]["code"]))
        return Rows([])

    def _post(self, body: dict[str, Any]) -> dict[str, Any]:
        text = json.dumps(body, default=float).encode()
        self._connection.request("POST", "/_sql", text, {"Content-Type": "application/json"})
        reply: dict[str, Any] = json.loads(self._connection.getresponse().read(), parse_float=Decimal)
        return reply

    def close(self) -> None:
        self._connection.close()


class PostgresClient:
    """A PostgreSQL protocol client. Statements with arguments always use the extended protocol.

    In ``prepared`` mode it sends a statement's text once, and then only Bind, Describe, Execute and Sync.
    """

    def __init__(self, node: Node, protocol: str) -> None:
        self._protocol = protocol
        self._prepared: dict[str, bytes] = {}
        self._named = 0
        address = f"host=127.0.0.1 port={node.psql_port} user=crate dbname=doc"
        self._connection = pq.PGconn.connect(address.encode())
        assert self._connection.status == pq.ConnStatus.OK, self._connection.error_message

    def ask(self, sql: str, args: Sequence[Any] = ()) -> Answer:
        values = [_argument(value) for value in args]
        if self._protocol == "prepared":
            return self._execute_prepared(sql, values)
        if args or self._protocol == "extended":
            return self._answer(self._connection.exec_params(sql.encode(), values))
        return self._answer(self._connection.exec_(sql.encode()))

    def write(self, sql: str, rows: Sequence[Sequence[Any]]) -> Answer:
        # A statement keeps the types of its parameters, but another record's table of that name may have other types.
        if (name := self._prepared.pop(sql, None)) is not None:
            self._connection.close_prepared(name)
        for row in rows:
            answer = self.ask(sql, row)
            if isinstance(answer, Failure):
                return answer
        return Rows([])

    def _execute_prepared(self, sql: str, values: list[bytes | None]) -> Answer:
        name = self._prepared.get(sql)
        if name is None:
            self._named += 1
            name = f"s{self._named}".encode()
            result = self._connection.prepare(name, sql.encode())
            if result.status != pq.ExecStatus.COMMAND_OK:
                return self._answer(result)
            self._prepared[sql] = name
            if len(self._prepared) > _PREPARED_MAX:
                self._connection.close_prepared(self._prepared.pop(next(iter(self._prepared))))
        return self._answer(self._connection.exec_prepared(name, values))

    def _answer(self, result: pq.abc.PGresult) -> Answer:
        if result.status == pq.ExecStatus.TUPLES_OK:
            reads = [_READS.get(result.ftype(column), _as_text) for column in range(result.nfields)]
            return Rows(
                [
                    [_read(result.get_value(row, column), read) for column, read in enumerate(reads)]
                    for row in range(result.ntuples)
                ]
            )
        if result.status == pq.ExecStatus.COMMAND_OK:
            return Rows([])
        message = result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY) or self._connection.error_message
        return Failure(message.decode(), (result.error_field(pq.DiagnosticField.SQLSTATE) or b"").decode())

    def close(self) -> None:
        self._connection.finish()


# --- PostgreSQL's text formats ----------------------------------------------------------------------------------------


def _argument(value: Any) -> bytes | None:
    """Encode a JSON value as the text of a parameter whose type the server infers."""
    if value is None:
        return None
    if isinstance(value, list):
        return b"{" + b",".join(_item(value) for value in value) + b"}"
    if isinstance(value, str):
        return value.encode()
    return json.dumps(value, default=str).strip('"').encode()


def _item(value: Any) -> bytes:
    if value is None:
        return b"NULL"
    text = _argument(value)
    assert text is not None
    return text if isinstance(value, list) else b'"' + text.replace(b"\\", b"\\\\").replace(b'"', b'\\"') + b'"'


def _read(data: bytes | None, read: Callable[[str], Any]) -> Any:
    return None if data is None else read(data.decode())


def _as_text(text: str) -> Any:
    return text


def _number(text: str) -> Any:
    return text if text in ("NaN", "Infinity", "-Infinity") else Decimal(text)


def _json(text: str) -> Any:
    return json.loads(text, parse_float=Decimal)


_TIMESTAMP = re.compile(r"(\d{4,})-(\d\d)-(\d\d)(?: (\d\d):(\d\d):(\d\d)(?:\.(\d+))?)?(?:\+00)?( BC)?")
_DAYS_OF_400_YEARS = 146_097


def _timestamp(text: str) -> Any:
    """Parse a timestamp of any year to milliseconds since 1970."""
    match = _TIMESTAMP.fullmatch(text)
    assert match is not None, text
    year = 1 - int(match[1]) if match[8] else int(match[1])
    cycles, year = divmod(year - 1, 400)
    days = date(year + 1, int(match[2]), int(match[3])).toordinal() + cycles * _DAYS_OF_400_YEARS
    seconds = (int(match[4] or 0) * 60 + int(match[5] or 0)) * 60 + int(match[6] or 0)
    whole = ((days - date(1970, 1, 1).toordinal()) * 86_400 + seconds) * 1000
    millis, micros = divmod(int((match[7] or "0").ljust(6, "0")), 1000)
    return whole + millis + (Decimal(micros) / 1000 if micros else 0)


def _time(text: str) -> Any:
    """Parse ``13:00:00.5+01`` to its HTTP form: microseconds of the day, and the zone offset in seconds."""
    match = re.fullmatch(r"(\d\d):(\d\d):(\d\d)(?:\.(\d+))?([+-])(\d\d)(?::(\d\d))?(?::(\d\d))?", text)
    assert match is not None, text
    seconds = (int(match[1]) * 60 + int(match[2])) * 60 + int(match[3])
    zone = (int(match[6]) * 60 + int(match[7] or 0)) * 60 + int(match[8] or 0)
    return [seconds * 1_000_000 + int((match[4] or "0").ljust(6, "0")), -zone if match[5] == "-" else zone]


_ARRAY_ITEM = re.compile(r'"((?:[^"\\]|\\.)*)"|([^,{}"]+)', re.DOTALL)


def _array_of(read: Callable[[str], Any]) -> Callable[[str], Any]:
    def read_array(text: str) -> Any:
        return [
            None if match[2] == "NULL" else read(re.sub(r"\\(.)", r"\1", match[1] or match[2] or "", flags=re.DOTALL))
            for match in _ARRAY_ITEM.finditer(text[1:-1])
        ]

    return read_array


#: For each type OID: the OID of its array, and a parser to the HTTP form. Other types are the same in both protocols.
_TYPES: dict[int, tuple[int, Callable[[str], Any]]] = {
    16: (1000, lambda text: text == "t"),
    18: (1002, int),  # "char": CrateDB's byte
    21: (1005, int),
    23: (1007, int),
    20: (1016, int),
    26: (1028, int),
    700: (1021, _number),
    701: (1022, _number),
    1700: (1231, _number),
    1043: (1015, _as_text),
    25: (1009, _as_text),
    1042: (1014, _as_text),
    114: (199, _json),
    600: (1017, lambda text: [Decimal(item) for item in text[1:-1].split(",")]),
    1082: (1182, _timestamp),
    1114: (1115, _timestamp),
    1184: (1185, _timestamp),
    1186: (1187, _as_text),
    1266: (1270, _time),
    1560: (1561, lambda text: f"B'{text}'"),
}
_READS = {oid: read for oid, (_, read) in _TYPES.items()} | {
    array_oid: _array_of(read) for array_oid, read in _TYPES.values()
}
