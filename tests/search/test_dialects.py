"""Tests that what people type in other search boxes works or gets a notice, and that pasted lines are still found."""

from __future__ import annotations

import json
import random
from pathlib import Path
from unittest import mock

import pytest

from cratepy.errors import CrateError, InvalidSearch, UnsupportedFeature
from cratepy.execution.multi_step import collect_rows
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.statements.session.session import Session
from tests import effort
from tests.search.test_searches import run
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script

_FORMS = ("search", "search_record")
_STACK = "java.lang.IllegalStateException: closed\n\tat Pool.take"
_RECORDS = (
    ("timeout", "api", "ERROR", 17, {"status": "ok", "error": "late", "path": "/a/b", "event": "login", "2xx": 4}),
    ("connection refused", "db", "warning", 13, {"status": 502, "stack_trace": _STACK, "time": 35, "ratio": 0.5}),
    (
        "login failed",
        "web-2",
        "info",
        9,
        {"status": [200, "404"], "request": "req-7f3a", "mixed": [1, "x"], "ratio": 5},
    ),
)
#: The records that each search finds, in both forms.
_WORKING = {
    "a": (
        *("service:api and timeout", 'service : "api"', "service: api", "service :api", "timeout && service:api"),
        *("+timeout -refused", "timeout and not refused", "level:error", "log.level: Error", "level:50", "level>warn"),
        *("severity_text:error", "level:err*", "level:=ERROR", "service.name:api", "_exists_:path", r"path:\/a\/b"),
        *('{service="api"}', '{ service_name = "api", level != "info" } |= "meou"', '{service=~"a.i|d"}', "2xx:4"),
        *('_stream:{service="api"} _msg:timeout', '{service!=""} != "refused" !~ `fail.d`', "event:login", "event:*"),
        *('{level=~"error|fatal"}', "trace.id:f0", "traceId:f0", "@timestamp<2026-03-02", "error: late"),
    ),
    "b": (
        *("status:502", 'status:"502"', "status:5*", "status>=500", "status: >=500", "status:[500 TO *]", "time>30"),
        *("status:{404 TO 502]", 'message:"connection refused"', "msg:refused", "\u201cconnection refused\u201d"),
        *("level:warn", "service:=db", 'stack_trace:~"Illegal.+closed"', "stack_trace:*State*", "ratio:0.50"),
        *('{service=~".+"} | json | __error__="" | status >= 500', '|~ "(?i)REF"', "connection refused and service:db"),
        *('{service="db"} | level="warn" or level="error"', 'time:["2026-03-02" TO "2026-03-03"}', '"status": 502'),
    ),
    "c": (
        *("status:404", "status:200", "status<300", "mixed:x", "mixed:*", "mixed>0", "attributes.mixed:1", "ratio:5"),
        *("service not in (api, db)", "status in (404,503)"),
    ),
    "ab": (
        "timeout or refused",
        "timeout || refused",
        "service:(api or db)",
        "level>=warn",
        '"service":(api or db)',
        "service=(api OR db)",
        *("service:in(api,db)", "service IN (api, 'db')", 'service in ["api", "db", web]', "service:(api,db)"),
        '|= "time" or "refu"',
    ),
    "bc": ("not service:api", "!service:api", "service:(not api)", "not (timeout)", '{path=""}', 'service!~"a.*"'),
    "abc": ("*:*", "status:*", "status:[* TO *]", '{path=~".*"}'),
    "": ("level:=error", "service:=web", "service=web", '{service="web"}', "status:50", "status>502"),
}
#: Those of them that are valid in the basic syntax, in which ``search`` reads them.
_TEXT_FOR_SEARCH = (
    *("service:api and timeout", 'service : "api"', "service :api", "+timeout -refused", "timeout and not refused"),
    *("log.level: Error", "_exists_:path", r"path:\/a\/b", '{service="api"}', '{service=~"a.i|d"}', '{path=""}'),
    *('{ service_name = "api", level != "info" } |= "meou"', '_stream:{service="api"} _msg:timeout', "*:*"),
    *('{service!=""} != "refused" !~ `fail.d`', '{level=~"error|fatal"}', "\u201cconnection refused\u201d"),
    *('{service=~".+"} | json | __error__="" | status >= 500', '|~ "(?i)REF"', "connection refused and service:db"),
    *('{service="db"} | level="warn" or level="error"', '"status": 502', "timeout or refused", "service:(api or db)"),
    *('|= "time" or "refu"', "not service:api", "!service:api", "service:(not api)", "not (timeout)", '{path=~".*"}'),
    '{service="web"}',
    *("service:in(api,db)", "service IN (api, 'db')", 'service in ["api", "db", web]', "service:(api,db)"),
    *("service not in (api, db)", "status in (404,503)"),
)
#: A part of the notice or of the error for each search that does not work here.
_EXPLAINED = {
    "write NOT": ("not timeout", "timeout not refused"),
    "write OR": ("connection refused or timeout",),
    "similar or nearby": ("timeuot~", "timeuot~1", '"refused connection"~3', "service:apo~"),
    "no boosts": ("timeout^2", "(timeout)^2"),
    'field:~"': ("/time.*/", "service:/ap[iy]/", "time?ut", '~"time"', 're("time")', "service:ap.*"),
    "double quotes": ("'connection refused'", "service:'api'", "`timeout`", "service=~a.*", r"first\ name:x"),
    "(a OR b)": ("path:/a,/b", "service:api,db", "service:(api db)", "timeout|refused", "service in api"),
    "[1 TO 9]": (
        *("status:5xx", "status:500..599", "status:range[500, 599]", "status:500-599", "status:50X", "status:500+"),
        *("status between 500 599", "status gte 500", "status => 500"),
    ),
    "*part*": ("path like /a", "timeout path not contains a"),
    "field:*": ("path is not null", "path exists", "status eq 502"),
    "wildcard is *": ("path:/a%",),
    "network": ("path:10.0.0.1-10.0.0.9", "path:10.0.x.x", "path:10/8", "path:10.0.0.0/33", "path>10.0.0.9"),
    "addresses in it": ("10.0.0.0/8",),
    "plain numbers": ("error>100",),
    "one instant": ("time:2026-03-02",),
    "SQL": ("timeout | stats count()", '{service="api"} | line_format "x"', 'rate({service="api"}[5m])'),
    "2026-03-01T": ("_time:5m", "@timestamp>now-1h", "time:[now-1h TO now]"),
    "-word": ("!timeout",),
    "compared as texts": ("ratio>high",),
    "excludes records": ("exit code -1", "404 NOT FOUND", "ls -la failed"),
    "without units": ("ratio>1s",),
    "no wildcards": ("stat*:502",),
    "outer.inner": ("error:{ code:5 }",),
    "selector": ("{service=api}", '{service="api"'),
    "Did you mean": ("sevrice:api", "service.keyword:api", "stauts:502", '{stack_trase="x"} && a'),
    "no field": ("nothing : 5", "nothing: x", "nothing > 5", "_exists_:nothing", "attributes.nothing:1"),
}
_PASTED = (
    *("file not found", "not found", "error: connection refused", "no such file or directory", "read and write failed"),
    *("exists and not empty", "failed with error:", "set level:debug now", "make && make install", "a | b | c"),
    *('up{job="x"} is stale', 'value is not "5"', "was not (yet) ready", "status: not ready", "x := 5", "or else"),
    *("time: 12ms", "retry ts:soon", "call +49 or +x", 'error: "disk full"', "is not status: 5", "while t < 5"),
    *(r"C:\temp\\new", "said \u201chello there\u201d", "level: (none)", "message: hello", "took date=today", "this or"),
    *("error in (main, 5)", "status not in [ok]"),
)
EVERY_FORM = [text for group in (*_WORKING.values(), *_EXPLAINED.values(), _PASTED) for text in group]


async def create_logs(node: LocalNode, fields_max: int = 1000) -> None:
    await node.sql(
        "CREATE TABLE logs (span_id TEXT, time TIMESTAMPTZ, body TEXT INDEX USING FULLTEXT WITH (analyzer = 'logs'),"
        " service TEXT, severity_text TEXT, severity_number INT, trace_id TEXT, attributes OBJECT) CLUSTERED INTO 1"
        f' SHARDS WITH ("mapping.keep_conflicts" = true, "mapping.total_fields.limit" = {fields_max})'
    )
    for at, (body, service, level, number, attributes) in enumerate(_RECORDS):
        values = f"'{'abc'[at]}', '2026-03-0{at + 1}', '{body}', '{service}', '{level}', {number}, 'f{at}'"
        await node.sql(f"INSERT INTO logs VALUES ({values}, {quote_literal(json.dumps(attributes))})")
    await node.sql("REFRESH TABLE logs")


async def ask(node: LocalNode, form: str, text: str) -> tuple[str | None, str]:
    """Return the letters of the records that a search finds and its notices, or None and its error."""
    session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
    try:
        result = await session.execute(
            await session.compile(f"SELECT span_id FROM logs WHERE {form}(body, $1)"), [text]
        )
        return "".join(sorted(row[0] for row in await collect_rows(result))), " ".join(result.notices)
    except InvalidSearch as error:
        return None, error.message
    finally:
        await session.aclose()


@pytest.mark.parametrize("form", _FORMS)
def test_the_forms_of_other_languages_work_or_are_explained(tmp_path: Path, form: str) -> None:
    async def script(node: LocalNode) -> None:
        await create_logs(node)
        found = [(text, wanted, await ask(node, form, text)) for wanted, texts in _WORKING.items() for text in texts]
        kept = _TEXT_FOR_SEARCH if form == "search" else ()
        wrong = [
            (text, answer)
            for text, _, answer in found
            if text in kept and (answer[0] != "" or "write" not in answer[1])
        ]
        found = [entry for entry in found if entry[0] not in kept]
        wrong += [(text, answer) for text, wanted, answer in found if answer[0] != wanted]
        wrong += [(text, answer) for text, _, answer in found if answer[1] and "mixed" not in text]
        found = [(text, part, await ask(node, form, text)) for part, texts in _EXPLAINED.items() for text in texts]
        wrong += [(text, answer) for text, part, answer in found if part not in answer[1]]
        assert not wrong, "\n".join(map(str, wrong))

    run_local_script(script, tmp_path)


@pytest.mark.parametrize(
    ("call", "values"),
    [
        ("search_record(body, 'timeout')", [True, False, False, False]),
        ("search_record(body, 'api OR 502')", [True, True, False, False]),
        ("search_record(body, 'level:error')", [True, False, False, None]),
        ("search(body, 'level:error')", [True, False, False, None]),
        ("search(body, 'service:db')", [False, True, False, None]),
        ("search(body, 'ratio:*')", [False, True, True, False]),
        ("search(body, 'ratio:5')", [None, False, True, None]),
    ],
)
def test_a_term_is_null_only_if_all_its_places_are(tmp_path: Path, call: str, values: list[bool | None]) -> None:
    async def script(node: LocalNode) -> None:
        await create_logs(node)
        await node.sql("ALTER TABLE logs ADD COLUMN resource OBJECT AS (ratio INT)")
        await node.sql("INSERT INTO logs (span_id) VALUES ('d')")
        await node.sql("REFRESH TABLE logs")
        expected = list(zip("abcd", values, strict=True))
        for closed in ("", "all"):
            session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)

            async def read(text: str, session: Session = session) -> list[tuple]:
                return sorted(map(tuple, await collect_rows(await session.execute(await session.compile(text), []))))

            await session.execute(await session.compile(f"SET closed_access_paths = '{closed}'"), [])
            assert await read(f"SELECT span_id, {call} FROM logs") == expected
            for condition, wanted in ((call, True), (f"NOT {call}", False), (f"{call} IS NULL", None)):
                found = await read(f"SELECT span_id FROM logs WHERE {condition}")
                assert found == [(letter,) for letter, value in expected if value is wanted], condition
            await session.aclose()

    run_local_script(script, tmp_path)


@pytest.mark.parametrize(("form", "fields_max"), [("search", 1000), ("search_record", 10)])
def test_a_pasted_line_finds_itself(tmp_path: Path, form: str, fields_max: int) -> None:
    async def script(node: LocalNode) -> None:
        await create_logs(node, fields_max)
        rows = ", ".join(f"('<{at}>', {quote_literal(line)})" for at, line in enumerate(_PASTED))
        await node.sql(f"INSERT INTO logs (span_id, body) VALUES {rows}, ('d', 'directory')")
        await node.sql("REFRESH TABLE logs")
        found = [(await ask(node, form, line))[0] or "" for line in _PASTED]
        assert not [line for at, line in enumerate(_PASTED) if f"<{at}>" not in found[at]]
        assert found[3] == "<3>"

    run_local_script(script, tmp_path)


@pytest.mark.parametrize("fields_max", [1000, 10])
def test_search_keeps_the_meaning_of_a_basic_text(tmp_path: Path, fields_max: int) -> None:
    lines = (
        *("timeout or refused", "login and failed", "not (timeout)", "+timeout", '{service="api"}', "message: login"),
        *("service : db", "Message<zone>", "msg=login", "*:*", "level = info", "!(login)", '|~ "("', "level<>info"),
    )
    #: These also name a field of the first record.
    named = ("level:error", "lvl=error", "level>warn", "service:=api", "traceId:f0")

    async def script(node: LocalNode) -> None:
        await create_logs(node, fields_max)
        for line in (*lines, *named):
            await node.sql(f"INSERT INTO logs (span_id, body) VALUES ('x', {quote_literal(line)})")
            await node.sql("REFRESH TABLE logs")
            assert (await ask(node, "search", line))[0] == ("ax" if line in named else "x"), line
            await node.sql(
                f"DELETE FROM logs WHERE search(body, {quote_literal(line + ' -timeout' * (line in named))})"
            )
            await node.sql("REFRESH TABLE logs")
            assert await ask(node, "search", "") == ("abc", ""), line
        found, notice = await ask(node, "search", 'service:~"(?<)"')
        assert (found, "searched as text" in notice) == ("", True)
        assert "column body" in (await ask(node, "search", "log:login"))[1]
        assert (await ask(node, "search_record", "Message<zone>"))[0] == ""

        await node.sql("CREATE TABLE floors AS SELECT unnest(['b', 'B', 'WARN']) AS level, '' AS note")
        await node.sql("REFRESH TABLE floors")
        query = "SELECT level FROM floors WHERE search(note, 'level:(b OR warn)') ORDER BY 1"
        assert await run(node, query) == ["WARN", "b"]

    run_local_script(script, tmp_path)


def test_only_search_record_finds_words_in_fields_and_search_says_so(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_logs(node)
        for text, wanted in {"req-7f3a": "c", "f1": "b", "502": "b", "stack_trace:IllegalStateException": "b"}.items():
            assert await ask(node, "search_record", text) == (wanted, "")
            found, notice = await ask(node, "search", text)
            assert (found, "search_record" in notice) == ("", True)
        for text, wanted in {"login": "ac", "-login": "b", "service:WEB": "c", "17": "", "status": ""}.items():
            assert await ask(node, "search_record", text) == (wanted, "")
        assert [(await ask(node, "search_record", text))[0] for text in ("0.50", "5e-01", "0.51")] == ["b", "b", ""]
        query = "SELECT highlight(body) FROM logs WHERE search_record(body, $1) ORDER BY span_id"
        assert await run(node, query, "login") == ["timeout", "<mark>login</mark> failed"]

        await node.sql("CREATE VIEW lines AS SELECT span_id, body FROM logs")
        assert await run(node, "SELECT span_id FROM lines WHERE search_record(body, 'login')") == ["c"]
        await node.sql("DELETE FROM logs WHERE search_record(body, 'status:502 pool')")
        await node.sql("UPDATE logs SET service = field_text(attributes, 'error') WHERE search(body, 'status:ok')")
        await node.sql("ALTER TABLE logs ADD COLUMN extra OBJECT AS (zone TEXT)")
        await node.sql("REFRESH TABLE logs")
        assert [(await ask(node, "search", text))[0] for text in ("-zone:west", "service:late")] == ["ac", "a"]

    run_local_script(script, tmp_path)


def test_search_record_reads_columns_of_every_type(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql(
            "CREATE TABLE logs (span_id TEXT, body VARCHAR(9), level TEXT, peer IP, device UUID, n BIGINT, tags TEXT[],"
            " c CHAR(5), free OBJECT(IGNORED), parts ARRAY(OBJECT AS (k TEXT)), j JSONB, o OBJECT AS (s TEXT, i INT))"
        )
        await node.sql(
            f"INSERT INTO logs VALUES ('a', 'x', 'WARN', '10.1.2.3', '{'ab' * 16}', 77, ['red one'], 'zz',"
            " {u = {v = 'deep down'}}, [{k = 'part'}], '{\"a\": \"jay\"}', {s = 'two words', i = 5})"
        )
        await node.sql("INSERT INTO logs (span_id) VALUES ('b')")
        await node.sql("REFRESH TABLE logs")
        words = ("x", "10.1.2.3", "abababab-abab", "77", "red", "zz", "deep", "part", "jay", "5", "level:warn")
        fields = ("tags:red", "u.v:down", "free:down", "k:part", "s:words", "i:5", 'tags=~"red.*"', 'n:~"7$"', "j:jay")
        assert not [text for text in (*words, *fields) if (await ask(node, "search_record", text))[0] != "a"]

    run_local_script(script, tmp_path)


def test_the_search_of_a_view_keeps_its_meaning(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_logs(node)
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        create = "CREATE OR REPLACE VIEW v AS SELECT span_id FROM logs WHERE {}(body, '{}')"
        for text in ("timeout or nothing", "severity_text:error", "+timeout", '{service="api"}'):
            for form, expected in zip(_FORMS, ([], [("a",)]), strict=True):
                await node.sql(create.format(form, text))
                assert await fetch(node, "SELECT * FROM v") == expected, (form, text)
        assert "search_record" in (await session.compile(create.format("search", "+a"))).notices[0]
        with pytest.raises(CrateError, match="search_record"):
            await node.sql(create.format("search", "level:error"))
        with pytest.raises(CrateError, match="there is no field"):
            await node.sql(create.format("search_record", "-nothing:x"))

    run_local_script(script, tmp_path)


def test_older_nodes_get_no_new_function(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_logs(node)
        with mock.patch.object(node.statements.for_sessions.compiler, "protocol_level", return_value=17):
            for text in ("status:502", "status>=500", "level:WARN", 'service=~"d." |= "refu"', "ratio:0.5"):
                assert await ask(node, "search", text) == ("b", "")
            for call in ("search_record(body, 'a')", "field_text(attributes, 'a')"):
                with pytest.raises(UnsupportedFeature, match="upgraded"):
                    await node.sql(f"SELECT {call} FROM logs")

    run_local_script(script, tmp_path)


def test_any_text_is_answered_or_refused_as_a_search(tmp_path: Path) -> None:
    chance = random.Random(effort.seed(4))
    marks = [*' ()"`\\:=~!*|{}[],\f\0é', "", "", " or ", " not ", "1e999", "9" * 30, '""']

    async def script(node: LocalNode) -> None:
        await create_logs(node, 12)
        for _ in range(effort.choose(short=100, long=1_000)):
            first, second = chance.sample(EVERY_FORM, 2)
            text = first[: chance.randint(0, 20)] + chance.choice(marks) + second[-chance.randint(0, 20) :]
            try:
                await ask(node, chance.choice(_FORMS), text)
            except Exception as error:
                raise AssertionError(text) from error

    run_local_script(script, tmp_path)
