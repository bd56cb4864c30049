"""Sends the values of a statement in each way that a client has, over both protocols."""

from __future__ import annotations

import http.client
import json
from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Decimal
from enum import StrEnum
from typing import Any, Final
from urllib.parse import urlsplit

import psycopg

from tests.fuzz.databases import Database, Refused, Rows, comparable
from tests.fuzz.operands.columns import Value, write_literal


class Form(StrEnum):
    LITERAL = "literal"
    QUOTED = "quoted literal"
    TYPED = "typed parameter"
    #: A parameter that is a double if it has a fraction.
    FLOAT = "floating point parameter"
    UNTYPED = "untyped parameter"


#: The protocols. The last one applies to writes only.
TEXT, BINARY, PREPARED, HTTP, BULK = "text", "binary", "prepared", "HTTP", "HTTP in bulk"
_TIMEOUT_S: Final = 60


@dataclass(frozen=True)
class Sent:
    """The texts that stand for some values in a statement, and its parameters."""

    texts: list[str]
    parameters: list[Any]


def write_values(values: Sequence[Value], forms: Sequence[Form], *, is_json: bool) -> Sent:
    sent = Sent([], [])
    for value, form in zip(values, forms, strict=True):
        text = f"{value:f}" if isinstance(value, Decimal) else str(value)
        if form in (Form.LITERAL, Form.QUOTED):
            sent.texts.append(write_literal(value) if form == Form.LITERAL else f"'{text}'")
            continue
        number = f"${len(sent.parameters) + 1}"
        if form == Form.UNTYPED or isinstance(value, str):
            given: Any = text
        elif not isinstance(value, Decimal):
            # JSON has no times, so their type is in the statement.
            given, number = (
                (text, f"CAST({number} AS {write_literal(value).split()[0]})") if is_json else (value, number)
            )
        elif value == int(value):
            given = int(value)
        else:
            given = float(value) if is_json or form == Form.FLOAT else value
        sent.texts.append(number)
        sent.parameters.append(given)
    return sent


class Client:
    """A session over PostgreSQL's protocol, and a connection to ``/_sql`` of the same node."""

    def __init__(self, session: Database, *, schema: str) -> None:
        self.session, self._schema = session, schema
        address = session.read("SELECT rest_url FROM sys.nodes ORDER BY name")[0][0]
        self._http = http.client.HTTPConnection(urlsplit(f"//{address}").netloc, timeout=_TIMEOUT_S)

    def send(self, text: str, parameters: Sequence[Any], protocol: str) -> Rows:
        """Return the rows of a statement. Raises Refused."""
        if protocol in (HTTP, BULK):
            return self._post(text, parameters, is_bulk=protocol == BULK and bool(parameters))
        connection = self.session.connection
        assert isinstance(connection, psycopg.Connection)
        with self.session.refusals():
            cursor = connection.execute(
                text, parameters or None, prepare=protocol == PREPARED, binary=protocol == BINARY
            )
            return [tuple(map(comparable, row)) for row in cursor.fetchall()] if cursor.description else []

    def _post(self, text: str, parameters: Sequence[Any], *, is_bulk: bool) -> Rows:
        body = {"stmt": text} | ({"bulk_args": [parameters]} if is_bulk else {"args": parameters})
        headers = {"Content-Type": "application/json", "Default-Schema": self._schema}
        self._http.request("POST", "/_sql", json.dumps(body), headers)
        reply = json.load(self._http.getresponse())
        error = (reply["results"][0] if "results" in reply else reply).get("error")
        # As in CrateDB, a bulk request reports a key that no row has as an error.
        if error and not (is_bulk and error["message"].startswith("DocumentMissingException")):
            raise Refused(self.session.with_cause(error["message"]))
        return [tuple(map(comparable, row)) for row in reply.get("rows", ()) if row]

    def close(self) -> None:
        self._http.close()
