"""Tests that ``cratepy import-cratedb`` keeps the names and rows of views and unusual tables, or lists what differs."""

import contextlib
import json

import psycopg
import pytest

from cratepy.server.cli.commands.client import NodeClient
from tests.imports.recorded_cratedb import UNUSUAL_ANSWERS, UnusualSession, play_cratedb
from tests.imports.reports import ANSWERS, HARMLESS, INSERTS, UNCHECKED, read_lists
from tests.named_limits import limits

ONLY_VIEWS = ("--schema=r2", "--exclude=spot", "--exclude=ch", "--exclude=later0")


@pytest.fixture
def sql(cluster):
    with contextlib.closing(NodeClient(f"127.0.0.1:{cluster.nodes[0].http_port}", None, "")) as client:
        yield client.sql
        client.sql("DROP SCHEMA IF EXISTS r2, half, emptyschema, seen CASCADE")


def _replacing(changes):
    def change(_statement, answer):
        for old, new in changes.items():
            answer = answer.replace(old, new)
        return answer

    return change


def test_the_recorded_views_and_unusual_tables_arrive_or_are_listed(sql, import_cratedb, capsys):
    with play_cratedb(session=UnusualSession) as port:
        for options in ((), ("--batch-rows=1",)):  # The second run only compares, and reads through cursors.
            assert import_cratedb(port, "--exclude=spot", *options) == 1
            output = capsys.readouterr().out
            assert read_lists(output) == {
                ANSWERS: {"rows of view r2.label"},
                HARMLESS: {"padding of r2.ch.c"},
                "Failed": {"table half.notes"},
            }, output
            assert '2 of 2 differ: k has "a-2023-11-14 22:13:20", but "a-1700000000000" in CrateDB' in output
            assert "o has half of a surrogate pair, which cratepy cannot store, at 'cut \\ud83d' in the row" in output
    for view in ('"r2"."one"', '"r2"."two"', '"r2"."top"'):
        expected, found = UNUSUAL_ANSWERS["SELECT * FROM t", view], sql(f"SELECT * FROM {view}")
        assert (found["cols"], found["rows"]) == (expected["cols"], expected["rows"])
    assert sql("SELECT id FROM r2.ch WHERE c = '😀'")["rows"] == [[1]]
    sql("INSERT INTO r2.later0 VALUES (2, [10, 9])")
    assert sql("SELECT xs FROM r2.later0 ORDER BY id")["rows"] == [[[]], [[10, 9]]]
    assert sql("SELECT 1 FROM information_schema.schemata WHERE schema_name = 'emptyschema'")["rows"] == [[1]]


def test_points_from_missing_coordinates_arrive(sql, import_cratedb, capsys):
    # The recorded query has no LIMIT, and so has rounded the point. The command's queries have one.
    with play_cratedb(_replacing({"9.499999936670065,47.499999976716936": "9.5,47.5"}), UnusualSession) as port:
        assert import_cratedb(port, "--schema=r2", "--exclude=r2.[!s]*") == 0
    assert read_lists(capsys.readouterr().out) == {}
    assert sql("SELECT p FROM r2.spot ORDER BY id")["rows"] == [[[9.5, 47.5]], [None], [None]]


def test_a_view_gets_any_names_that_cratedb_gives_it(sql, import_cratedb, capsys):
    with play_cratedb(_replacing({'"max(lo)"': '"max(cast(lo AS \\"x\\"))"'}), UnusualSession) as port:
        assert import_cratedb(port, *ONLY_VIEWS, "--exclude=label") == 0
    assert read_lists(capsys.readouterr().out) == {}
    assert sql("SELECT * FROM r2.two")["cols"] == ["dev", 'max(cast(lo AS "x"))', "max(hi)"]


def test_a_view_of_an_earlier_import_is_kept_and_listed(sql, import_cratedb, capsys):
    with play_cratedb(session=UnusualSession) as port:
        assert import_cratedb(port, *ONLY_VIEWS, "--exclude=one", "--exclude=top") == 0
        sql("CREATE VIEW r2.one AS SELECT dev, sum(hi) FROM r2.m GROUP BY dev")
        capsys.readouterr()
        assert import_cratedb(port, *ONLY_VIEWS, "--exclude=label") == 0
    assert read_lists(capsys.readouterr().out) == {ANSWERS: {"columns of view r2.one", "view r2.top"}}
    assert sql("SELECT * FROM r2.one")["cols"] == ["dev", "sum"]


@pytest.mark.parametrize(
    ("changes", "heading", "line"),
    [
        ({'[["a",2,9]]': '[["a",2,9],["a",2,9]]'}, ANSWERS, "rows of view r2.two: it has 1, but 2 in CrateDB"),
        ({'[["a",2,9]]': '[["a",2,null]]'}, ANSWERS, "1 of 1 differ: max(hi) has 9, but null in CrateDB"),
        ({"[4,9,9],": "[4,9,10],"}, ANSWERS, "type of max(hi) in view r2.two"),
        ({'"max(lo)","max(hi)"]': '"max(hi)","max(lo)"]', "2,9]]": "9,2]]"}, ANSWERS, "columns of view r2.two"),
        ({'max(\\"hi\\")': 'max(\\"hi\\") / (min(id) - 1) \\"max(hi)\\"'}, ANSWERS, "in CrateDB, but not here"),
        (
            {'max(\\"hi\\")': 'sum(\\"hi\\" / 3.0::double)', "[4,9,9],": "[4,9,6],", "2,9]]": "2,4.66666666666668]]"},
            HARMLESS,
            "only the last digits",
        ),
    ],
)
def test_each_difference_of_a_view_is_listed_alone(sql, import_cratedb, capsys, changes, heading, line):
    with play_cratedb(_replacing(changes), UnusualSession) as port:
        assert import_cratedb(port, *ONLY_VIEWS, "--exclude=label") == 0
    output = capsys.readouterr().out
    assert {name: len(lines) for name, lines in read_lists(output).items()} == {heading: 1}, output
    assert line in output


def test_an_expression_that_fails_for_a_row_is_the_only_one_left_out(sql, import_cratedb, capsys):
    more = ',\\n   \\"q\\" INTEGER GENERATED ALWAYS AS 6 / (\\"id\\" - 2),\\n   PRIMARY'

    def change(statement, answer):
        if "spot" not in statement:
            return answer
        reply = json.loads(answer.replace(",\\n   PRIMARY", more).replace('[\\"lon\\", \\"lat\\"]', "[1, 2]"))
        if statement.startswith("SELECT _id"):
            reply = {"cols": [*reply["cols"], "q"], "rows": [[*row[:-1], [1, 2], -6] for row in reply["rows"][:2]]}
        return json.dumps({**reply, "rows": [[2]]} if "count" in statement else reply)

    with play_cratedb(change, UnusualSession) as port:
        assert import_cratedb(port, "--schema=r2", "--exclude=r2.[!s]*") == 0
    assert read_lists(capsys.readouterr().out) == {INSERTS: {"expression of r2.spot.q"}}
    assert sql("INSERT INTO r2.spot (id) VALUES (9) RETURNING p")["rows"] == [[[1, 2]]]


def test_a_column_without_a_type_is_listed_unless_it_still_waits_for_one(sql, import_cratedb, capsys):
    changes = {"ARRAY(UNDEFINED)": "UNDEFINED", "1,[]]": "1,null]"}
    changes["OBJECT(IGNORED)"] = 'OBJECT(DYNAMIC) AS (\\"s\\" ARRAY(UNDEFINED), \\"gone\\" UNDEFINED)'
    changes['"cut \\ud83d"'] = "[]"
    with play_cratedb(_replacing(changes), UnusualSession) as port:
        for _ in range(2):
            assert import_cratedb(port, "--exclude=r2.*[!0]") == 0
            assert read_lists(capsys.readouterr().out) == {
                INSERTS: {"type of r2.later0.xs"},
                ANSWERS: {"type of half.notes.o['gone']"},
            }


def test_what_no_row_confirms_is_listed(source_node, sql, import_cratedb, monkeypatch, capsys):
    monkeypatch.setattr(limits, "CRATEDB_IMPORT_VIEW_ROWS_MAX", 700)
    monkeypatch.setattr(limits, "CRATEDB_IMPORT_VIEW_BYTES_MAX", 20_000)
    monkeypatch.setattr(limits, "CRATEDB_IMPORT_VIEW_TIMEOUT_S", 3.0)
    with psycopg.connect(source_node.dsn, autocommit=True, dbname="seen") as source:
        source.execute("""
            CREATE TABLE bare (id int PRIMARY KEY, k text AS id || 'x', at text DEFAULT now(), s text DEFAULT 'now()');
            CREATE VIEW nothing AS SELECT * FROM bare;
            CREATE VIEW fitting AS SELECT n, n / 2.0, {a = n} AS o FROM generate_series(1, 700) AS numbers (n);
            CREATE VIEW short_names AS SELECT count(*), sum(n) FROM fitting;
            CREATE VIEW drawn AS SELECT n, random() > 0.5 AS coin FROM fitting;
            CREATE VIEW tall AS SELECT * FROM generate_series(1, 701);
            CREATE VIEW wide AS SELECT repeat('x', 20001) AS x;
            CREATE VIEW slow AS SELECT pg_sleep(30) IS NULL AS x
        """)
    assert import_cratedb(source_node.http_port, "--schema=seen") == 0
    output = capsys.readouterr().out
    assert read_lists(output) == {
        ANSWERS: {"rows of view seen.drawn"},
        UNCHECKED: {
            "expression of seen.bare.k",
            "default of seen.bare.at",
            "rows of view seen.nothing",
            "rows of view seen.tall",
            "rows of view seen.wide",
            "view seen.slow",
        },
    }, output
    assert sql("SELECT * FROM seen.short_names")["cols"] == ["count", "sum"]
