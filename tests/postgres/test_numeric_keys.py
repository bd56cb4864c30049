"""Tests that the numeric keys of an object keep all digits on every route, and that other keys still take doubles."""

import urllib.request
from decimal import Decimal

import pytest
from psycopg.types.json import Json, Jsonb

LONG = "0.12345678901234567890123"
TEXT = f'{{"n": {LONG}, "d": {LONG}, "deep": {{"ns": [1.5, -{LONG}]}}}}'
LITERAL = f"{{n = {LONG}, d = {LONG}, deep = {{ns = [1.5, -{LONG}]}}}}"


@pytest.mark.parametrize("keeps_conflicts", [False, True])
def test_every_route_keeps_the_digits(cluster, connect, keeps_conflicts):
    session, insert = connect(), "INSERT INTO digits VALUES"
    session.execute(
        "CREATE TABLE digits (route TEXT, o OBJECT AS (n NUMERIC(30, 23), deep OBJECT AS (ns NUMERIC(30, 23)[]))) "
        f'CLUSTERED INTO 1 SHARDS WITH ("mapping.keep_conflicts" = {keeps_conflicts})'
    )
    session.execute(f"{insert} ('literal', {LITERAL}), ('string', '{TEXT}')")
    session.execute(f"/* compatibility=postgres */ {insert} ('postgres', {LITERAL})")
    for name, value in (("untyped", TEXT), ("json", Json(TEXT, str)), ("jsonb", Jsonb(TEXT, str))):
        for mark in ("%t", "%b"):
            session.execute(f"{insert} ('{name} {mark[1]}', {mark})", [value])
            session.cursor().executemany(f"{insert} ('many {name} {mark[1]}', {mark})", [[value]] * 40)
    for arguments in (f'"args": [{TEXT}]', f'"args": [{TEXT}]', f'"bulk_args": [{", ".join([f"[{TEXT}]"] * 200)}]'):
        body = f'{{"stmt": "{insert} (\'{arguments[1:5]}\', ?)", {arguments}}}'.encode()
        request = urllib.request.Request(f"{cluster.nodes[0].url}/_sql", body, {"Content-Type": "application/json"})
        urllib.request.urlopen(request).close()
    with session.cursor().copy("COPY digits FROM STDIN") as copy:
        copy.write_row(("copy", TEXT))
    session.execute("REFRESH TABLE digits")
    rows = session.execute("SELECT route, o['n'], o['deep']['ns'], o['d'] FROM digits").fetchall()
    session.execute("DROP TABLE digits")
    right = [Decimal(LONG), [Decimal("1.5"), Decimal(f"-{LONG}")], float(LONG)]
    assert len(rows) == 452
    assert {route for route, *values in rows if values != right} == set()
