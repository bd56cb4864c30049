"""Runs the corpus inside transaction blocks and beside them, to find caches that leak and shortcuts that miss rows.

The first block rewrites half of the committed rows, and then deletes a third. What it sees then must be what everybody
sees after its commit. The second block deletes the rest and repeats the setup's writes.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace

import pytest

from harness.processes import Cluster
from tests import effort
from tests.corpus.answers import Answer, Rows, problem
from tests.corpus.clients import Client, connect
from tests.corpus.configurations import PROTOCOLS, READ_STEPS, SHARDS
from tests.corpus.records import Record, read_all
from tests.corpus.running import Group, groups, schema_of
from tests.corpus.setups import in_shards

pytestmark = pytest.mark.processes

_WRITE = re.compile(r"\s*(insert|update|delete|merge)\b", re.IGNORECASE)
_QUERY = re.compile(r"[(\s]*(select|with|values|table)\b(?!.*\b(into|update|delete)\b)", re.IGNORECASE | re.DOTALL)
_DEFINITION = re.compile(r"\s*(create\s+(?!table\s+\S+\s+as\b)|refresh|optimize|analyze)", re.IGNORECASE)
#: What changes when the same rows are written again, or is no part of a transaction.
_SEES_HISTORY = re.compile(
    r"\b(_version|_seq_no|_docid|sys|pg_\w+|information_schema|\w*serial|sequence|identity|random|tablesample)\b",
    re.IGNORECASE,
)
#: An UPDATE computes generated columns again, and one of a primary key rewrites the table as DDL does.
_LEFT_OUT = ("generated-double-keeps-other-last-digits", "update-of-a-key-moves-the-row")
#: These expect the refusal to change a key, a routing value or a partition, whereas a transaction moves the row.
_REFUSED_MOVES = (
    "column-of-the-source-of-a-partition-cannot-be-updated",
    "column-that-makes-the-partition-is-not-changed",
    "default-of-a-partition-key-does-not-reach-a-placed-row",
    "generated-partition-key-does-not-reach-a-placed-row",
    "object-around-the-source-of-a-partition-cannot-be-updated",
    "object-that-has-the-partition-is-not-changed",
    "source-of-a-partition-cannot-be-updated",
    "update-cannot-change-a-generated-key",
    "update-of-a-key-by-another-column-is-refused",
    "update-of-the-partition-is-refused",
    "upsert-cannot-change-a-generated-routing-column",
)
_SEARCH = re.compile(r"\b(knn_)?match\s*\(|materialized", re.IGNORECASE)
#: The gate runs every so many groups, and more of those with searches, rollups or a claim to an access path.
_SAMPLE, _SHORTCUT_SAMPLE = 60, 5


def _is_eligible(record: Record) -> bool:
    return (
        record.fails is None
        and record.id not in (*_LEFT_OUT, *_REFUSED_MOVES)
        and bool(_QUERY.match(record.sql) or _WRITE.match(record.sql))
        and any(map(_WRITE.match, record.setup))
        and all(_WRITE.match(sql) or _DEFINITION.match(sql) for sql in record.setup)
        and not any(map(_SEES_HISTORY.search, (*record.setup, record.sql)))
    )


def _list_groups() -> Iterator[Group]:
    for group in groups(filter(_is_eligible, read_all())):
        has_shortcut = any(member.record.takes or _SEARCH.search(member.record.sql) for member in group.records)
        if effort.is_long or group.number % (_SHORTCUT_SAMPLE if has_shortcut else _SAMPLE) == 0:
            yield group


@pytest.fixture(scope="module", params=effort.choose(short=[1], long=[1, 3]), ids="nodes{}".format)
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("blocks"), size=request.param) as running:
        yield running
        running.discard()


@pytest.mark.parametrize("group", list(_list_groups()), ids=lambda group: group.records[0].record.id)
def test_a_block_sees_its_rows_and_nobody_else_does(cluster: Cluster, group: Group) -> None:
    turn = effort.seed(group.number + group.number // _SAMPLE)
    with (
        closing(connect(cluster.node(0), PROTOCOLS[1 + turn % 3])) as inside,
        closing(connect(cluster.node(1), "simple")) as beside,
    ):
        for client in (inside, beside):
            _run(client, f'SET search_path TO "{schema_of(group)}"')
        _run(inside, "SET transactions = on")
        closed = READ_STEPS[turn // 4 % len(READ_STEPS)] if turn % 4 == 3 else ()
        _run(inside, f"SET closed_access_paths = '{', '.join(closed)}'")
        _run(inside, f"SET force_optimizations = {'on' if turn % 7 < 4 else 'off'}")
        try:
            problems = list(_compare(group, inside, beside, turn))
        finally:
            inside.ask("ROLLBACK")
            beside.ask(f'DROP SCHEMA "{schema_of(group)}" CASCADE')
    if problems:
        pytest.fail("\n".join(problems), pytrace=False)


def _compare(group: Group, inside: Client, beside: Client, turn: int) -> Iterator[str]:
    records = [member.record for member in group.records]
    queries = [] if group.changes else records
    for sql in records[0].setup:
        _run(beside, in_shards(sql, SHARDS[turn // 3 % 2]))
    listing = "SELECT table_name FROM information_schema.tables WHERE table_type = 'BASE TABLE' AND table_schema = $1"
    tables = [f'"{name}"' for (name,) in _run(beside, listing, schema_of(group))]
    for table in tables:
        _run(beside, f"OPTIMIZE TABLE {table} WITH (flush = false)" if turn % 2 else f"REFRESH TABLE {table}")
    ids = {table: [key for (key,) in _run(beside, f"SELECT _id FROM {table} ORDER BY _raw")] for table in tables}

    _run(inside, "BEGIN")
    for table in tables:
        _rewrite_rows(inside, table, ids[table][::2])
    yield from _check("after updates", records, _ask_in_block(inside, records))
    for table in tables:
        _run(inside, f"DELETE FROM {table} WHERE _id = ANY($1)", ids[table][1::3])
    uncommitted = _ask_in_block(inside, queries)
    yield from _check("beside deletes", queries, _ask(beside, queries))
    _run(inside, "COMMIT")
    _run(beside, f"REFRESH TABLE {', '.join(tables)}")
    twins = [
        replace(query, expect={"rows": answer.rows} if isinstance(answer, Rows) else {"error": answer.code})
        for query, answer in zip(queries, _ask(beside, queries), strict=True)
    ]
    yield from _check("after deletes", twins, uncommitted)

    _run(inside, "BEGIN")
    for sql in (*(f"DELETE FROM {table}" for table in tables), *filter(_WRITE.match, records[0].setup)):
        _run(inside, sql)
    yield from _check("after inserts", records, _ask_in_block(inside, records))
    yield from _check("beside inserts", twins, _ask(beside, twins))


def _rewrite_rows(client: Client, table: str, ids: list[object]) -> None:
    """Update rows without changing them, unless all columns are keys or generated."""
    listing = "SELECT attname FROM pg_attribute WHERE attrelid = $1::regclass AND attnum > 0 ORDER BY attnum DESC"
    _run(client, "SAVEPOINT rewriting")
    for (name,) in _run(client, listing, table):
        if "[" not in str(name):
            if isinstance(client.ask(f'UPDATE {table} SET "{name}" = "{name}" WHERE _id = ANY($1)', [ids]), Rows):
                return
            _run(client, "ROLLBACK TO rewriting")


def _ask(client: Client, records: list[Record]) -> list[Answer]:
    return [client.ask(record.sql, record.args) for record in records]


def _ask_in_block(client: Client, records: list[Record]) -> list[Answer]:
    _run(client, "SAVEPOINT asking")
    answers = []
    for record in records:
        answers.append(client.ask(record.sql, record.args))
        _run(client, "ROLLBACK TO asking")
    return answers


def _check(stage: str, records: list[Record], answers: list[Answer]) -> Iterator[str]:
    for record, answer in zip(records, answers, strict=True):
        if wrong := problem(record, answer):
            yield f"{record.id}, {stage}: {wrong}"


def _run(client: Client, sql: str, *args: object) -> list[list[object]]:
    answer = client.ask(sql, args)
    assert isinstance(answer, Rows), f"{sql}: {answer}"
    return answer.rows
