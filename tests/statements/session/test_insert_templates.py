"""Tests that a write whose literals are bound to a template does exactly what its compiled text would."""

import random

import pytest

from cratepy.errors import CrateError
from cratepy.execution.multi_step import collect_rows
from cratepy.statements.session.session import Session
from tests import effort
from tests.simulation.nodes.scripts import run_local_script

INTEGERS = ["1", "2", "-3", "0", "-0", "007", "32768", "-2147483648", "16777217", "9007199254740993", "1767225600000"]
DECIMALS = ["1.5", "2.25", "-0.0", "2.0", "-2.5", "1.005", "999.995", "0.30000000000000004", "0.12345678901234567891"]
WORDS = ["'a'", "'b'", "''", "'it''s, (ä)'", "'abc  '", "'abcd'", "'5'", "'2026-01-01'", "'--'", "NULL"]
TIMES = [
    *("'2026-01-01'", "'2026-01-02T10:00:00Z'", "'2026-03-29 02:30'", "'2026-01-01 00:00:00.999999+02'"),
    *("'2026-01-01 00:00:00.5'", "'20260101'", "'1767225600000'", "'2026-02-30'", "'epoch'", "'today'"),
]
OBJECTS = [
    f"'{text}'"
    for text in (
        *('{"a": 1}', '{"a": 2}', '{"a": "3"}', '{"a": 1.5}', '{"a": "x"}', '{"b": 1}', '{"b": 1.5}', '{"b": "x"}'),
        *('{"c": [{"d": null}]}', '{"e": 123456789012345678901}', '{"a": "2026-01-01"}', "{}", "null", "[1]", "{"),
    )
]
#: The type of a column or "" for an inferred one, how its values are written, its literals, and whether the default
#: session must get a template. The first two literals of a list are ordinary ones.
CASES = [
    *((kind, "%s", INTEGERS + DECIMALS, True) for kind in ("smallint", "integer", "bigint", "timestamptz(6)")),
    *((kind, "%s", DECIMALS + INTEGERS, True) for kind in ("double", "real", "numeric(5, 2)", "")),
    *((kind, "%s", WORDS, True) for kind in ("text", "varchar(3)", "text NOT NULL CHECK (v <> '')", "")),
    *((kind, "%s", TIMES + INTEGERS, True) for kind in ("timestamptz", "timestamp(6)", "timestamptz PRIMARY KEY")),
    *((kind, "%s::timestamptz", TIMES, True) for kind in ("timestamptz", "timestamptz PRIMARY KEY")),
    *((kind, "%s::timestamptz", TIMES, False) for kind in ("timestamptz(6)", "timestamp(0)", "text", "date", "")),
    *((f"object({policy}) AS (a integer)", "%s", OBJECTS, True) for policy in ("dynamic", "strict", "ignored")),
    *((kind, "%s::object", OBJECTS, False) for kind in ("object", "object AS (a timestamp(6))", "")),
    *((kind, "{a = %s}", DECIMALS + INTEGERS, False) for kind in ("object", "object AS (a numeric(9, 2))")),
    *((kind, "%s", INTEGERS + DECIMALS, False) for kind in ("text", "boolean", "")),
    *((kind, "to_timestamp(%s)", DECIMALS + INTEGERS, False) for kind in ("timestamptz PRIMARY KEY", "timestamptz(6)")),
    ("object", "{a = %s::timestamptz}", TIMES, False),
    ("character(3)", "%s", WORDS, False),
    ("array(integer)", "[%s, 1]", INTEGERS, False),
    ("bigint", "1 -%s", INTEGERS[:2] + INTEGERS[5:], False),
]


def open_session(node):
    return Session(node.statements.for_sessions, user="crate", aborts_transactions=False)


async def run(session, text):
    """Return what a client sees of a statement, and whether a template has served it."""
    try:
        result = await session.execute(compiled := await session.compile(text))
        rows = None if result.columns is None else await collect_rows(result)
        return repr((rows, result.rowcount, result.notices)), bool(compiled.literals)
    except CrateError as error:
        return repr((type(error), error.message)), False


async def write_all(session, kind, values):
    """Return the outcomes of inserting the values into a new table, with its rows and columns, and the hits."""
    columns = f"n integer, v {kind}" if kind else "n integer"
    texts = [
        f"CREATE TABLE t ({columns}) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')",
        *(f"INSERT INTO t (n, v) VALUES ({number}, {value})" for number, value in enumerate(values)),
        *("SELECT * FROM t ORDER BY n", "SHOW CREATE TABLE t", "DROP TABLE t"),
    ]
    outcomes = [(text, *await run(session, text)) for text in texts]
    return [one[:2] for one in outcomes], sum(one[2] for one in outcomes)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    "setting", ["compatibility = cratedb", "compatibility = postgres", "TIME ZONE 'Europe/Berlin'"]
)
def test_rows_errors_and_warnings_are_those_of_the_compiled_text(setting, tmp_path):
    async def script(node):
        chance, ours, plain = random.Random(effort.first_seed), open_session(node), open_session(node)
        for session, text in ((ours, setting), (plain, setting), (plain, "closed_access_paths = 'plan_templates'")):
            await session.execute(await session.compile(f"SET {text}"))
        problems = []
        for kind, form, literals, has_template in CASES:
            values = [form % literal for literal in literals[:2] * 2 + chance.sample(literals, len(literals))]
            (found, hits), (wanted, no_hits) = [await write_all(one, kind, values) for one in (ours, plain)]
            problems += [(kind, one, other) for one, other in zip(found, wanted, strict=True) if one != other]
            if no_hits or (has_template and setting.endswith("cratedb") and hits < 2):
                problems.append((kind, form, hits, no_hits))
        assert not problems, "\n".join(map(str, problems))

    run_local_script(script, tmp_path)


#: The type of a column, its first value, what is assigned to it, the literals, and whether it must get a template.
ASSIGNMENTS = [
    *((kind, "1", form, INTEGERS, True) for kind in ("integer", "bigint", "double") for form in ("%s", "v + %s")),
    *((kind, "3", form, INTEGERS, False) for kind in ("smallint", "integer") for form in ("v * %s", "v / %s", "v- %s")),
    *((kind, "1", "%s", DECIMALS + INTEGERS, False) for kind in ("integer", "double", "real", "numeric(5, 2)", "text")),
    *((kind, "'x'", "%s", WORDS, kind == "text") for kind in ("text", "varchar(3)", "character(3)", "text NOT NULL")),
    ("text", "'x'", "v || %s", WORDS, False),
    ("integer", "1", "%s", ["'1'", "'2'", *WORDS], False),
    ("timestamptz", "0", "%s", TIMES, False),
    ("object", "{}", "%s", OBJECTS, False),
]


@pytest.mark.parametrize("setting", ["compatibility = cratedb", "compatibility = postgres"])
def test_changes_by_key_are_those_of_the_compiled_text(setting, tmp_path):
    async def script(node):
        ours, plain = open_session(node), open_session(node)
        for session, text in ((ours, setting), (plain, setting), (plain, "closed_access_paths = 'plan_templates'")):
            await session.execute(await session.compile(f"SET {text}"))
        for number, (kind, first, form, literals, has_template) in enumerate(ASSIGNMENTS):
            table, values = f"t{number}", [form % literal for literal in literals[:2] * 2 + literals]
            texts = [
                f"CREATE TABLE {table} (n integer PRIMARY KEY, v {kind}) CLUSTERED INTO 1 SHARDS",
                f"INSERT INTO {table} SELECT n, {first} FROM generate_series(0, 30) n",
                *(f"UPDATE {table} SET v = {value} WHERE n = {key}" for key, value in enumerate(values)),
                *(f"DELETE FROM {table} WHERE n = {key} RETURNING v" for key in (0, 1, 2, 99)),
                f"SELECT * FROM {table} ORDER BY n",
                f"DROP TABLE {table}",
            ]
            found = [(text, *await run(ours, text)) for text in texts]
            assert [outcome[:2] for outcome in found] == [(text, (await run(plain, text))[0]) for text in texts], kind
            served = {text.split()[0] for text, _, is_hit in found if is_hit}
            assert served >= ({"UPDATE", "DELETE"} if has_template else {"DELETE"}), (kind, form)

    run_local_script(script, tmp_path)


def test_a_long_row_gets_a_template_too(tmp_path):
    async def script(node):
        session, rows = open_session(node), [(number, "x" * 500 + str(number)) for number in range(3)]
        await run(session, "CREATE TABLE t (id integer, line text)")
        assert [(await run(session, f"INSERT INTO t VALUES {row};"))[1] for row in rows] == [False, False, True]
        assert await collect_rows(await session.execute(await session.compile("SELECT * FROM t ORDER BY id"))) == rows

    run_local_script(script, tmp_path)


def test_a_bound_insert_can_be_repeated_in_bulk_and_outlives_its_table(tmp_path):
    async def script(node):
        session = open_session(node)
        await run(session, "CREATE TABLE t (id integer PRIMARY KEY, n integer)")
        form = "INSERT INTO t VALUES ({0}, -{0}), (0, {0}) ON CONFLICT (id) DO UPDATE SET n = t.n + excluded.n * 10"
        assert [(await run(session, form.format(number)))[1] for number in (1, 2, 3)] == [False, False, True]
        bound = await session.compile(form.format(4))
        assert [item.rowcount for item in await session.execute_bulk(bound, [(), ()])] == [2, 2]
        await session.execute(await session.compile("ALTER TABLE t ALTER COLUMN n TYPE double precision"))
        await session.execute(bound)
        rows = await collect_rows(await session.execute(await session.compile("SELECT * FROM t ORDER BY id")))
        assert rows == [(0, 171), (1, -1), (2, -2), (3, -3), (4, -84)]

    run_local_script(script, tmp_path)
