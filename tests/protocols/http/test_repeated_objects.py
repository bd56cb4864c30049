"""Tests that a bulk request with repeated objects is read, or refused, exactly as when it is parsed as a whole."""

from __future__ import annotations

import random

from cratepy.errors import CrateError
from cratepy.model.plan.parameter_columns import ParameterColumns
from cratepy.protocols.http.statements import parse_body

TAGS = b'{"host": "web-1", "tags": {"a": [1, 2.5, null]}, "note": "' + b"x" * 200 + b'"}'
VALUES = [
    b"null", b"true", b"-0", b"-0.0", b"1E5", b"1e999", b"9223372036854775808", b"-9223372036854775809", b"NaN", b"01",
    b"0.12345678901234567890", b'"\\ud800"', b'"\\ud83d\\ude00"', b'"\xff"', b'"\xc3\xa4"', b'"\n"', b'"\\x"', b"[]",
    b"{}", b"[1,]", b'{"a":1,"a":2}', b"1,2", b"", b"[" * 2000 + b"]" * 2000,
]  # fmt: skip
ENDINGS = [b"}"] * 12 + [b"} x", b',"args":[]}', b',"other":1}', b',"stmt":""}', b',"stmt":1}', b',"bulk_args":[]}']


def _read(body: bytes, *, shares_objects: bool) -> tuple[str, bool]:
    """Return the request or its error as text, which tells 1 from 1.0, and whether objects were shared."""
    try:
        request = parse_body(body, shares_objects=shares_objects)
    except CrateError as error:
        return repr(error), False
    rows = None if request.bulk_rows is None else list(map(list, request.bulk_rows))
    return repr((request.text, request.arguments, rows)), isinstance(request.bulk_rows, ParameterColumns)


def test_shared_objects_give_the_same_rows_and_errors() -> None:
    chance, shared = random.Random(1), 0
    for _ in range(500):
        rows = [[b"%d" % number, TAGS, b"1.5"] for number in range(40)]
        for _ in range(chance.randrange(3)):
            value = chance.choice(VALUES)
            chance.choice(rows)[chance.randrange(3)] = chance.choice((value, b'{"k":%s}' % value))
        listed = b",".join(b"[%s]" % b", ".join(row) for row in rows)
        body = b'{"stmt": "x", "bulk_args": [%s]%s' % (listed, chance.choice(ENDINGS))
        text, was_shared = _read(body, shares_objects=True)
        assert (text, False) == _read(body, shares_objects=False)
        shared += was_shared
    assert shared > 100
