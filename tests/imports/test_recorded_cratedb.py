"""Tests ``cratepy import-cratedb`` against the recorded answers of a real CrateDB."""

import contextlib
import itertools
import json
from decimal import Decimal

import msgspec
import pytest

from cratepy.server.cli import main
from cratepy.server.cli.commands.client import NodeClient, RequestFailed
from tests.imports.recorded_cratedb import PAGES, is_recorded_kind, play_cratedb
from tests.imports.reports import ANSWERS, HARMLESS, INSERTS, UNCHECKED, read_lists

#: The recorded views and privileges name these tables, which the recording lacks.
OTHER_TABLES = (
    'ds.netflix (type text, listed_in text[], date_added timestamptz, "cast" text[], description text INDEX USING '
    "FULLTEXT)",
    'ds.weather (location text, "timestamp" timestamp, temperature double, humidity double)',
    "ds.wind_farm_output (windfarmid text, ts timestamp, output double)",
    "js.ghignored (id int, o object(ignored))",
    "guestbook.countries (name text, geometry geo_shape)",
    "c.b (id int)",
)


@pytest.fixture
def sql(cluster):
    with contextlib.closing(NodeClient(f"127.0.0.1:{cluster.nodes[0].http_port}", None, "")) as client:
        yield lambda statement: client.sql(statement)["rows"]
        client.sql('ALTER TABLE IF EXISTS app.frozen RESET ("blocks.write")')
        client.sql("DROP SCHEMA IF EXISTS app, ta, tb, ds, js, guestbook, c CASCADE")
        for name in ("ann", "u1", "readers", "mover"):
            client.sql(f"DROP ROLE IF EXISTS {name}")


def _only(*tables):
    names = {name.split('"')[3] for name in PAGES} - set(tables)
    return ["--schema=app", "--exclude=v?", *(f"--exclude={name}" for name in names)]


def test_every_recorded_table_arrives_with_every_value(sql, import_cratedb, capsys):
    for table in OTHER_TABLES:
        sql(f"CREATE TABLE {table} CLUSTERED INTO 1 SHARDS")
    with play_cratedb() as port:
        assert import_cratedb(port, "--dry-run") == 0
        assert len(read_lists(capsys.readouterr().out)["To copy"]) == 40
        assert sql("SHOW TABLES IN app") == []
        for options in ((), ("--batch-rows=1",)):  # The second run only compares, and reads through cursors.
            assert import_cratedb(port, *options) == 0
            output = capsys.readouterr().out
            assert list(read_lists(output).items()) == [
                (INSERTS, {"expression of app.weekpart.w"}),
                (ANSWERS, {"NOT NULL of app.added.must", "_id", "password of user ann", "password of user u1"}),
                (UNCHECKED, {f"view app.v{number}" for number in range(1, 6)}),  # Their rows are not recorded.
            ], output

    for name, page in PAGES.items():
        expected = json.loads(msgspec.json.encode([row[2:] for row in page["rows"]]), parse_float=Decimal)
        found = sql(f"SELECT * FROM {name}")
        assert len(found) == len(expected), name
        assert [row for row in expected if row not in found] == [], name
    assert sql("SELECT count(*) FROM information_schema.tables WHERE table_schema = 'app'") == [[38]]
    assert sql("SELECT count(*) FROM information_schema.table_partitions WHERE table_schema = 'app'") == [[11]]
    assert sql("SELECT id FROM app.articles WHERE MATCH(title, 'caf')") == [[1]]
    assert sql("SELECT state, ident FROM sys.privileges WHERE grantee IN ('readers', 'ann') ORDER BY 2") == [
        ["GRANT", "app.v2"],
        ["GRANT", "ds"],
        ["DENY", "ds.weather"],
    ]
    assert sql("SELECT granted_roles['role'] FROM sys.users WHERE name = 'ann'") == [[["readers"]]]
    # The application goes on.
    assert sql("INSERT INTO app.keyed (dev, ts) VALUES ('b', 5) RETURNING k") == [["b-5"]]
    assert sql("INSERT INTO app.daytext (ts) VALUES (86400001) RETURNING d") == [["86400000"]]
    assert sql("INSERT INTO app.tasks (id) VALUES (9) RETURNING state") == [["open"]]
    with pytest.raises(RequestFailed, match="allow INSERT"):
        sql("INSERT INTO app.frozen VALUES (2)")


def test_only_the_clauses_that_cannot_be_kept_are_left_out(sql, import_cratedb, capsys):
    changes = {
        "DEFAULT now()": "DEFAULT unheard_of(')')",
        '{"lang":null,"n":1}': '{"n":1}',
        "'german'": "'klingon'",
        'CONSTRAINT pos CHECK((\\"id\\" > 0)': 'CONSTRAINT Not so CHECK((\\"id\\" > 1)',
        "max_ngram_diff": "unheard_of",
        "allocation.exclude": "allocation.require",
        '{"y":2}': '{"y":2.5}',
        '"A":2': '"A":"two"',
    }

    def change(_statement, answer):
        for old, new in changes.items():
            answer = answer.replace(old, new)
        return answer

    with play_cratedb(change) as port:
        assert import_cratedb(port, *_only("tasks", "articles", "tuned", "placed", "altered", "dyn")) == 0
    lists = read_lists(capsys.readouterr().out)
    assert lists[INSERTS] == {"default of app.tasks.due"}
    assert {line for line in lists[ANSWERS] if "app." in line} == {
        "index options of app.articles.all_ft",
        "check Not so on app.tuned",
        "types of the keys of app.altered.o",
        "types of the keys of app.dyn.o",
    }
    assert lists[HARMLESS] == {
        "setting unheard_of on app.tuned",
        "setting routing.allocation.require._name on app.placed",
    }
    assert sql("SELECT o['lang'] FROM app.tasks WHERE id = 1") == [[None]]
    assert sql("SELECT o FROM app.altered") == [[{"y": 2.5}]]


@pytest.mark.parametrize(
    ("asked", "old", "new", "message"),
    [
        ("count(*)", "[[2]]", "[[3]]", "counts 3 rows, but has returned 2"),
        ("table_partitions", "[false,", "[true,", "has a closed partition"),
        ("sys.shards", '"max_seq_no":0', '"max_seq_no":NEXT', "has changed in CrateDB"),
        ("sys.shards", '"pkpart","043j4c1h6so32"', '"other",""', "lacks 1 of its primary shards"),
        ("sys.shards", '"max_seq_no":0', '"max_seq_no":null', "lacks 2 of its primary shards"),
        ("SELECT _id", '{"cols"', '{"error":{"message":"Broken[shard]","code":4000},"cols"', "Broken[shard]"),
    ],
)
def test_a_table_fails_if_the_source_does_not_show_all_of_it(sql, import_cratedb, capsys, asked, old, new, message):
    numbers = itertools.count()

    def change(statement, answer):
        answer = answer.replace('"ds.weather"', '"app.pkpart"').replace('"ds"', '"app"')
        return answer.replace(old, new.replace("NEXT", str(next(numbers)))) if asked in statement else answer

    with play_cratedb(change) as port:
        assert import_cratedb(port, *_only("pkpart")) == 1
    assert message in capsys.readouterr().out.partition("Failed:")[2]
    assert ["pkpart"] not in sql("SHOW TABLES IN app")
    assert sql("SELECT ident FROM sys.privileges WHERE grantee = 'readers'") == []  # They were denied that table.


def _refuse(message):
    return json.dumps({"error": {"message": message, "code": 5000}})


def test_shards_that_could_not_be_checked_are_listed(sql, import_cratedb, capsys):
    with play_cratedb(lambda statement, answer: _refuse("unknown") if " sys." in statement else answer) as port:
        assert import_cratedb(port, *_only("pkpart", "tasks")) == 0
    assert read_lists(capsys.readouterr().out) == {
        ANSWERS: {"users, roles and privileges", "check of the shards of app.pkpart"}
    }


@pytest.mark.parametrize("options", [(), ("--batch-rows=2",)])
def test_a_table_that_trips_the_circuit_breaker_is_read_in_small_pages(sql, import_cratedb, options):
    fetches = itertools.count()

    def change(statement, answer):
        is_large = statement.startswith("SELECT _id") and not statement.endswith("LIMIT 1")
        is_late = statement.startswith("FETCH") and next(fetches) > 0
        return _refuse("CircuitBreakingException[Data too large]") if is_large or is_late else answer

    with play_cratedb(change) as port:
        for _ in range(2):
            assert import_cratedb(port, *_only("plainpart"), *options) == 0
    assert sql("SELECT id FROM app.plainpart ORDER BY 1") == [[1], [2], [3]]


def test_a_row_that_pages_repeat_does_not_stand_for_a_missing_one(sql, import_cratedb, capsys):
    def change(statement, answer):
        if statement.startswith("SELECT _id") and len((page := json.loads(answer))["rows"]) == 2:
            return json.dumps({**page, "rows": [page["rows"][1]] * 2})
        return _refuse("No cursor named c") if statement.startswith("FETCH") else answer

    with play_cratedb(change) as port:
        assert import_cratedb(port, *_only("plainpart"), "--batch-rows=2") == 1
    assert "order of their _id" in capsys.readouterr().out


def test_an_analyzer_with_a_hidden_token_filter_is_listed_until_the_user_creates_it(sql, import_cratedb, capsys):
    def change(statement, answer):
        if "routines" in statement:
            answer = answer.replace('"rows":[', '"rows":[[null,false,null,"{}","own_few",null,"TOKEN_FILTER",null],')
        return answer.replace("asciifolding", "own_few").replace('"auto"', '"own"').replace("'auto'", "'own'")

    with play_cratedb(change) as port:
        for options in (("--dry-run",), (), ()):
            assert import_cratedb(port, *_only("articles"), *options) == 0
            output = capsys.readouterr().out
            assert "analyzer own: CrateDB does not show the options of own_few" in output
            assert options or "index options of app.articles.title" in output
        sql("DROP TABLE app.articles")
        sql("CREATE ANALYZER own (TOKENIZER whitespace)")
        assert import_cratedb(port, *_only("articles")) == 0
    assert "analyzer" not in capsys.readouterr().out


def test_a_read_only_table_whose_definition_is_refused_gets_advice(import_cratedb, capsys):
    def change(statement, answer):
        answer = answer.replace('"read_only":false', '"read_only":true')
        return _refuse("it is read-only") if statement.startswith("SHOW") else answer

    with play_cratedb(change) as port:
        import_cratedb(port, *_only("tasks"), "--dry-run")
    assert '"blocks.write" instead' in capsys.readouterr().out.partition("Will fail:")[2]


def test_a_user_who_may_not_copy_privileges_is_told_what_is_needed(sql, import_cratedb, monkeypatch, capsys):
    sql("CREATE USER mover WITH (password = 'hush')")
    sql("GRANT AL, DDL, DML TO mover")
    monkeypatch.setenv("CRATEPY_PASSWORD", "hush")
    with play_cratedb() as port:
        assert import_cratedb(port, *_only("tasks"), "--user=mover") == 1
        assert "needs GRANT ALL" in capsys.readouterr().err
        sql("GRANT ALL TO mover")
        assert import_cratedb(port, *_only("tasks"), "--user=mover") == 0


def test_nothing_is_written_to_a_cratedb_that_is_named_as_the_target(capsys):
    with play_cratedb() as port, play_cratedb() as other_port:
        for target in (port, other_port):
            assert main(["import-cratedb", f"http://ann:hush@127.0.0.1:{port}", f"--url=127.0.0.1:{target}"]) == 1
            message = capsys.readouterr().err
            assert "--url must name the cratepy node" in message
            assert "hush" not in message


@pytest.mark.parametrize("statement", ["ROLLBACK", "SET search_path = a", 'SELECT md5(a) FROM "a"."b"'])
def test_other_statements_are_not_of_a_recorded_kind(statement):
    assert not is_recorded_kind("/_sql?types", json.dumps({"stmt": statement}))
