"""Tests ``search`` and the analyzer ``logs`` on a node in this process, against a plain scan of generated logs."""

from __future__ import annotations

import json
import random
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from cratepy.cluster.state.features import FEATURES
from cratepy.errors import CrateError, InvalidSearch, UnsupportedFeature
from cratepy.execution.multi_step import collect_rows
from cratepy.functions.analysis.tokenizers import split_standard
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.statements.session.session import Session
from cratepy.telemetry.decoders.otlp.tables import LOGS
from cratepy.telemetry.ingest.tables import create_table
from tests import effort
from tests.search.generated_logs import Record, make_records, make_search
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script

_INDEXES = {"fine": "INDEX USING FULLTEXT WITH (analyzer = 'logs')", "old": "INDEX USING FULLTEXT", "bare": ""}
_KEYS = '"http.status" BIGINT, duration DOUBLE, code TEXT, "user" OBJECT AS (name TEXT), is_retry BOOLEAN, tags TEXT[]'
_CONVERT = "ALTER TABLE {} ALTER COLUMN body SET INDEX USING FULLTEXT WITH (analyzer = 'logs')"
_LINES = (
    "WARN org.apache.hadoop.hdfs.LeaseRenewer: Failed to renew lease",
    "connect to 10.0.0.1:8080 failed <b>",
    "GET https://example.com/a?b=c&d=e from 10.0.0.11 status=500",
    "at Client.run(Client.java:42) 10 0 0 1",
)


async def create(node: LocalNode, table: str, clauses: str = "") -> None:
    columns = f"id INT, body TEXT {_INDEXES[table]}, service TEXT, attributes OBJECT AS ({_KEYS}), part AS id % 2"
    await node.sql(f"CREATE TABLE {table} ({columns}) CLUSTERED INTO 1 SHARDS {clauses}")


async def insert(node: LocalNode, table: str, records: Sequence[Record]) -> None:
    def literal(text: str | None) -> str:
        return "NULL" if text is None else quote_literal(text)

    rows = (
        f"({one.id}, {literal(one.body)}, {literal(one.service)}, {literal(json.dumps(one.attributes))}::object)"
        for one in records
    )
    await node.sql(f"INSERT INTO {table} (id, body, service, attributes) VALUES {', '.join(rows)}")
    await node.sql(f"REFRESH TABLE {table}")


async def load_lines(node: LocalNode, *tables: str) -> None:
    for table in tables:
        await create(node, table)
        await insert(node, table, [Record(at, line, "api", {"http.status": at}) for at, line in enumerate(_LINES)])


async def run(node: LocalNode, text: str, *parameters: Any, user: str = "crate") -> list[Any]:
    """Return the first column of a query's rows."""
    session = Session(node.statements.for_sessions, user=user, aborts_transactions=False)
    try:
        return [row[0] for row in await collect_rows(await session.execute(await session.compile(text), parameters))]
    finally:
        await session.aclose()


async def find(node: LocalNode, table: str, text: str | None) -> list[int]:
    return await run(node, f"SELECT id FROM {table} WHERE search(body, $1) ORDER BY id", text)


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=10))
def test_every_form_finds_what_a_scan_finds(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    records: list[Record] = []

    async def compare(node: LocalNode) -> None:
        for _ in range(effort.choose(short=10, long=100)):
            search = make_search(chance, records)
            expected = [record.id for record in records if search.holds(record)]
            for table in (*_INDEXES, "viewed"):
                assert await find(node, table, search.text) == expected, (table, search.text)

    async def before_restart(node: LocalNode) -> None:
        for table in _INDEXES:
            await create(node, table, "PARTITIONED BY (part)" if table == "old" else "")
        await node.sql("CREATE VIEW viewed AS SELECT id, body, service, attributes FROM fine WHERE id >= 0")
        for first in (0, 60):
            added = make_records(chance, range(first, first + 60))
            records.extend(added)
            for table in _INDEXES:
                await insert(node, table, added)
            await compare(node)
        records[:] = [record for record in records if record.service != "a_b"]
        for table in _INDEXES:
            await node.sql(f"DELETE FROM {table} WHERE search(body, 'service:a_b')")
            await node.sql(f"REFRESH TABLE {table}")
            await node.sql(f"OPTIMIZE TABLE {table} WITH (max_num_segments = 1)")
        await compare(node)

    async def after_restart(node: LocalNode) -> None:
        await node.cluster.wait_for(lambda state: state.master_id is not None, timeout_s=60)
        await compare(node)
        for table in ("old", "bare"):
            await node.sql(_CONVERT.format(table))
            assert await run(node, f"SELECT count(*) > 0 FROM {table} WHERE MATCH(body, 'LeaseRenewer')") == [True]
        await compare(node)

    run_local_script(before_restart, tmp_path)
    run_local_script(after_restart, tmp_path)


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=10))
def test_match_still_finds_what_it_found_with_the_standard_analyzer(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    records = make_records(chance, range(150))
    forms = (
        "best_fields",
        "best_fields WITH (operator = 'and')",
        "most_fields WITH (minimum_should_match = 2)",
        "cross_fields WITH (operator = 'and')",
        "best_fields WITH (operator = 'and', fuzziness = 'AUTO')",
        "phrase",
        "phrase_prefix",
    )

    async def script(node: LocalNode) -> None:
        for table in ("old", "fine"):
            await create(node, table)
            await insert(node, table, records)
        for form in forms * effort.choose(short=5, long=40):
            words = split_standard(chance.choice([record.body for record in records if record.body]))
            first = chance.randrange(len(words))
            text = " ".join(words[first : first + chance.randint(1, 3)])
            if text[-2:].isalnum() and len(text) > 5 and ("fuzziness" in form or form == "phrase_prefix"):
                text = text[:-1]
            query = f"SELECT id FROM {{}} WHERE MATCH(body, $1) USING {form}"
            old, fine = [set(await run(node, query.format(table), text)) for table in ("old", "fine")]
            assert old <= fine, (form, text)

    run_local_script(script, tmp_path)


def test_pasted_pieces_and_highlights(tmp_path: Path) -> None:
    found = {
        "": [0, 1, 2, 3],
        "LeaseRenewer": [0],
        "failed -renew": [1],
        "10.0.0.1": [1],
        "10.0.0.1:8080": [1],
        "https://example.com/a?b=c&d=e": [2],
        "Client.run(Client.java:42)": [3],
        "status=500": [2],
        "*Renewer OR conn*": [0, 1],
        "org.*.hdfs": [0],
        "10.*.1:8080": [1],
        "<b>": [1],
        None: [],
    }
    marked = {
        "search(body, 'hdfs.lease* -x')": _LINES[0].replace("hdfs.Lease", "<mark>hdfs.Lease</mark>"),
        "search(body, '10.0.0.1:8080')": "connect to <mark>10.0.0.1:8080</mark> failed &lt;b&gt;",
        "search(body, '') AND id = 3": _LINES[3],
        "search(body, '10.0.0.1 OR run') AND id = 3": _LINES[3].replace("run", "<mark>run</mark>"),
    }

    async def script(node: LocalNode) -> None:
        await load_lines(node, *_INDEXES)
        for table in _INDEXES:
            assert {text: await find(node, table, text) for text in found} == found
            for relation in (table, f"(SELECT id, body FROM {table}) AS inner_query"):
                for condition, expected in marked.items():
                    assert await run(node, f"SELECT highlight(body) FROM {relation} WHERE {condition}") == [expected]
            outer = f"SELECT t.id, u.body FROM {table} t LEFT JOIN {table} u ON u.id = t.id + 2"
            for query in (f"{outer} WHERE search(u.body, $1)", f"SELECT id FROM ({outer}) j WHERE search(body, $1)"):
                assert sorted(await run(node, query, "-Client")) == [0, 2, 3]
            assert await run(node, f"SELECT count(*) FILTER (WHERE search(body, 'failed')) FROM {table}") == [2]
        query = "SELECT highlight(body) FROM fine WHERE MATCH(body, '10.0.0.1 LeaseRenewer Client.java') AND id = $1"
        for at, words in (
            (0, ["LeaseRenewer"]),
            (1, ["10", "0", "0", "1"]),
            (3, ["Client", "java", "10", "0", "0", "1"]),
        ):
            assert re.findall("<mark>(.*?)</mark>", (await run(node, query, at))[0]) == words

    run_local_script(script, tmp_path)


def test_the_colors_of_a_terminal_hide_no_word(tmp_path: Path) -> None:
    lines = ("\x1b[1;31mERROR\x1b[0m disk \x1b[36mpath=\x1b[0m\x1b[1m/var", "took 5min, 31merror", "\x1b[mdone")
    found = {"error": [0], '"error disk"': [0], "path=/var": [0], "err*": [0], "-error": [1, 2], "done": [2]}
    found |= {"in": [], "0m": [], "1": [], "*merror": [1]}

    async def script(node: LocalNode) -> None:
        for table in _INDEXES:
            await create(node, table)
            await insert(node, table, [Record(at, line, None, {}) for at, line in enumerate(lines)])
            await node.sql(f"REFRESH TABLE {table}")
            assert {text: await find(node, table, text) for text in found} == found, table
            (marked,) = await run(node, f"SELECT highlight(body) FROM {table} WHERE search(body, 'error')")
            assert "<mark>ERROR</mark>" in marked

    run_local_script(script, tmp_path)


def test_a_search_becomes_ordinary_predicates_whatever_was_compiled_before(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await load_lines(node, "fine")
        query = "EXPLAIN SELECT id FROM fine WHERE {} ORDER BY id DESC LIMIT 3"
        written = "MATCH(body, 'failed') AND service = 'api' AND attributes['http.status'] >= 1"
        plan = await run(node, query.format("search(body, $1)"), "failed service:api http.status>=1")
        assert plan == await run(node, query.format(written))
        (plan,) = await run(node, query.format("search(body, $1)"), "-lease (conn* OR failed)")
        assert "USING formula" in plan
        assert not re.search("_postgres_match|~|DISTINCT| OR |NOT ", plan), plan
        # These texts differ only in literals, so they would share a template.
        for at, (text, expected) in enumerate([("failed", [0, 1]), ("lease", [0]), ("-lease", [1, 2, 3])] * 2):
            assert (
                await run(node, f"SELECT id FROM fine WHERE search(body, '{text}') AND id < {9 + at} ORDER BY id")
                == expected
            )
        assert await run(node, "SELECT id FROM fine WHERE search(body, 'failed ' || $1) AND id < $2", "-lease", 9) == [
            1
        ]

        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        delete = await session.compile("DELETE FROM fine WHERE search(body, $1)")
        items = await session.execute_bulk(delete, [["failed"], ["("], [None], ["Client"]])
        assert [(one.rowcount, type(one.error)) for one in items] == [
            (2, type(None)), (0, InvalidSearch), (0, type(None)), (1, type(None)),
        ]  # fmt: skip
        await create(node, "old", "PARTITIONED BY (part)")
        await insert(node, "old", [Record(at, "line", None, {}) for at in range(3)])
        delete = await session.compile("DELETE FROM old WHERE search(body, $1)")
        assert [one.error for one in await session.execute_bulk(delete, [["part:0"]])] == [None]
        await node.sql("REFRESH TABLE old")
        assert await find(node, "old", "") == [1]

    run_local_script(script, tmp_path)


def test_fields_of_other_types(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql(
            "CREATE TABLE t (id INT, body TEXT INDEX USING FULLTEXT WITH (analyzer = 'english'), at TIMESTAMPTZ,"
            " peer IP, free OBJECT(IGNORED), sizes INT[]) CLUSTERED INTO 1 SHARDS"
        )
        await node.sql(
            "INSERT INTO t VALUES (0, 'The disks failed', '2026-03-01T10:00:00Z', '10.0.0.1', {\"a.b\" = 7}, [1, 9]),"
            " (1, 'A disk', '2026-03-02T10:00:00Z', '192.168.0.1', {a = {b = 'x'}}, [2])"
        )
        await node.sql("REFRESH TABLE t")
        first = ("failing", "the", "fai*", "at<2026-03-02", "at:2026-03-01T10:00:00Z", "peer:10.0.0.0/8", "peer:10.*")
        for text in (*first, "free.a.b:7", "free.a.b>6", "-free.a.b:x", "sizes>5", "sizes:1", "id<0.5", "id:0 id<1e30"):
            assert await find(node, "t", text) == [0], text
        for text in ("id:abc", "at>soon", "peer:10.0.0.0/99", "peer:x", "free:1", "id>1*"):
            with pytest.raises(InvalidSearch, match="cannot be compared") as raised:
                await find(node, "t", text)
            assert text[(raised.value.search_position or 0) - 2] in ":>"

    run_local_script(script, tmp_path)


def test_values_and_keys_that_have_no_sub_column(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        settings = '"mapping.keep_conflicts" = true, "mapping.total_fields.limit" = 4'
        await node.sql(f"CREATE TABLE t (id INT, body TEXT, o OBJECT) CLUSTERED INTO 1 SHARDS WITH ({settings})")
        await node.sql("INSERT INTO t VALUES (0, 'id=x level:warn', {status = 200})")
        await node.sql("INSERT INTO t VALUES (1, '', {status = 'timeout', \"late.key\" = 5})")
        await node.sql("REFRESH TABLE t")
        for text in ("status:timeout", "o.late.key:5", "o.late.key>4", "-id=x", "-level:warn"):
            assert await find(node, "t", text) == [1], text
        await node.sql("INSERT INTO t VALUES (2, '', {status = '200'})")
        await node.sql("REFRESH TABLE t")
        assert [await find(node, "t", text) for text in ('status:"200"', '-status:"200"')] == [[0, 2], [1]]
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        compiled = await session.compile("SELECT id FROM t WHERE search(body, 'level:warn')")
        assert compiled.notices == (
            "There is no field level in the schema, so it is searched among the keys without a sub-column and as text",
        )

    run_local_script(script, tmp_path)


def test_a_search_sees_only_the_columns_of_its_view(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await load_lines(node, "fine")
        await node.sql("CREATE VIEW lines AS SELECT id, body FROM fine WHERE search(body, 'failed service:api')")
        await node.sql("CREATE USER reader")
        await node.sql("GRANT DQL ON VIEW lines TO reader")
        query = "SELECT id FROM lines WHERE search(body, $1)"
        assert await run(node, query, "id>0", user="reader") == [1]
        assert await run(node, query, "service:api", user="reader") == []
        with pytest.raises(InvalidSearch, match="there is no field service"):
            await run(node, query, "service:*", user="reader")
        with pytest.raises(CrateError, match=r"unknown|privilege"):
            await run(node, "SELECT id FROM fine WHERE search(body, $1)", "", user="reader")
        # Read as text, the lost field would make a view with a negation show more rows.
        await node.sql("CREATE VIEW others AS SELECT id FROM fine WHERE search(body, '-service:api')")
        await node.sql("ALTER TABLE fine RENAME COLUMN service TO program")
        for statement in ("SELECT id FROM others", "CREATE VIEW v AS SELECT id FROM fine WHERE search(body, 'a:b')"):
            with pytest.raises(CrateError, match="there is no field"):
                await node.sql(statement)
        with pytest.raises(UnsupportedFeature, match="CHECK"):
            await node.sql("CREATE TABLE checked (body TEXT CHECK (search(body, 'a')))")
        with pytest.raises(UnsupportedFeature, match="constant or a parameter"):
            await node.sql("SELECT id FROM fine WHERE search(body, program)")

    run_local_script(script, tmp_path)


def test_an_analyzer_of_a_user_keeps_the_name_logs(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql("CREATE ANALYZER logs (TOKENIZER whitespace)")
        await load_lines(node, "fine")
        assert await fetch(node, "SELECT id FROM fine WHERE MATCH(body, 'LeaseRenewer 10.0.0.1:8080')") == [(1,)]

    run_local_script(script, tmp_path)


def test_a_function_of_a_user_keeps_the_name_search(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        code = "def search(a, b): return b"
        await node.sql(f"CREATE FUNCTION search(text, text) RETURNS text LANGUAGE python AS '{code}'")
        assert await fetch(node, "SELECT search('a', '('), pg_catalog.search('a b', 'B')") == [("(", True)]

    run_local_script(script, tmp_path)


def test_the_words_of_logs_wait_for_older_nodes(tmp_path: Path) -> None:
    async def create_logs(node: LocalNode, schema: str) -> str | None:
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        body = (await create_table(session, RelationName(schema, "logs"), LOGS.build_template())).column("body")
        assert body is not None
        return body.analyzer

    def keeps_older_nodes_out(node: LocalNode) -> bool:
        return any(one.is_in(node.cluster.state) for one in FEATURES if one.description == "the analyzer logs")

    async def script(node: LocalNode) -> None:
        with mock.patch.object(node.statements.for_sessions.compiler, "protocol_level", return_value=13):
            assert await create_logs(node, "early") == "standard"
            for statement in (
                _CONVERT.format("early.logs"),
                f"CREATE TABLE t (body TEXT {_INDEXES['fine']})",
                "CREATE ANALYZER mine (TOKENIZER logs)",
                "SELECT 1 FROM early.logs WHERE MATCH(body, 'a') USING phrase WITH (analyzer = 'logs')",
                "CREATE VIEW v AS SELECT 1 FROM early.logs WHERE search(body, 'a*')",
            ):
                with pytest.raises(UnsupportedFeature, match="upgraded"):
                    await node.sql(statement)
            await load_lines(node, "old")
            assert await find(node, "old", "Lease* OR (connect -lease)") == [0, 1]
            (plan,) = await run(node, "EXPLAIN SELECT id FROM old WHERE search(body, 'a*')")
            assert not re.search(r"formula|search\(", plan), plan
        assert not keeps_older_nodes_out(node)
        assert await create_logs(node, "late") == "logs"
        assert keeps_older_nodes_out(node)

    run_local_script(script, tmp_path)


def test_match_finds_a_split_word_only_as_a_whole(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create(node, "fine")
        # The rare endings are not among the 50 most frequent words with their prefix.
        lines = [
            *(f"x q{number}" for number in [*range(60)] * 2),
            "a.qrare",
            "qseldom",
            "10.0.0.1",
            "10.0.1.0",
            "10.0.0.2",
        ]
        await insert(node, "fine", [Record(at - 120, line, None, {}) for at, line in enumerate(lines)])
        for condition, expected in {
            "'10.0.0.1')": [2],
            "'10.0.0.1 qseldom') USING cross_fields": [1, 2],
            "'a.qrar') USING best_fields WITH (fuzziness = 1)": [0],
            "'aqrare') USING best_fields WITH (fuzziness = 1)": [0],
            "'axqrare') USING best_fields WITH (fuzziness = 1)": [0],
            "'aqrare') USING best_fields WITH (fuzziness = 1, prefix_length = 2)": [],
            "'qsel.dom') USING best_fields WITH (fuzziness = 1)": [1],
            "'qse.dom') USING best_fields WITH (fuzziness = 1)": [1],
            "'a.q') USING phrase_prefix": [0],
            "'q') USING phrase_prefix AND id >= 0": [0, 1],
        }.items():
            assert await run(node, f"SELECT id FROM fine WHERE MATCH(body, {condition} ORDER BY id") == expected

    run_local_script(script, tmp_path)


def test_any_text_is_refused_with_a_position_or_finds_the_same_with_every_index(tmp_path: Path) -> None:
    chance = random.Random(effort.seed(3))
    words = ["ab", "Ab", "7", "é", "ж" * 60, "连", "カタ", "ไทย", "x" * 70, *"  ..:_'-/\\(%\n"]
    operators = [*'**"()<=', " OR ", " -", "id:", "body:", "service:", "tags:", "duration>", "user:", "1e999"]

    async def script(node: LocalNode) -> None:
        lines = ["".join(chance.choices(words, k=4)) for _ in range(150)]
        for table in _INDEXES:
            await create(node, table)
            await insert(node, table, [Record(at, line, line, {"tags": [line]}) for at, line in enumerate(lines)])
        texts = [
            "".join(chance.choices(words + operators, k=chance.randint(1, 4)))
            for _ in range(effort.choose(short=25, long=1_000))
        ]
        for text in (*texts, "连" * 1_500, f"*{'ж' * 60}*", "ж" * 60):
            try:
                expected = await find(node, "bare", text)
            except InvalidSearch:
                continue
            assert [await find(node, table, text) for table in ("fine", "old")] == [expected] * 2, text

    run_local_script(script, tmp_path)
