"""Tests that a search which gets the plan of a template has the plan, rows, notices and errors of a compiled one."""

from __future__ import annotations

import random
import re
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace

from cratepy.errors import CrateError
from cratepy.execution.multi_step import collect_rows
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.plan.plans import CompiledStatement
from cratepy.model.settings.access_paths import CLOSED_PATHS, TAKEN, AccessPath
from cratepy.sql.plan.generic_plans import fill_in, is_equivalent
from cratepy.statements.session.search_parameters import bind_searches
from cratepy.statements.session.session import Session
from tests import effort
from tests.search.generated_logs import make_records, make_search
from tests.search.test_dialects import EVERY_FORM, create_logs
from tests.search.test_searches import create, insert
from tests.simulation.nodes.scripts import LocalNode, run_local_script

#: Words that the parser or the analyzer treats differently, in the two groups that the shape tells apart.
_LETTERS = (
    *("timeout", "Refused", "api", "db", "ok", "warn", "ERROR", "info", "true", "yes", "or", "not", "TO", "null"),
    *("now", "service", "deadbeef", "IOError", "Müller", "接続", "カタカナ", "x" * 60, "json", "b"),
)
_OTHERS = (
    *("502", "404", "5", "40", "007", "0.5", "0.50", "1e3", "1e-05", "9007199254740993", "9" * 30, "5xx", "1s", "f0"),
    *("req-7f3a", "web-2", "a_b", "_", "10.0.0.1", "2026-03-02", "a/b", "ann@x.org", "3000000000"),
)
_WORD = re.compile(r"(?<![\w.@])(?!AND|OR|NOT|TO)\w[\w.@/-]*+(?!\s*[:=<>!])")
_QUERIES = (
    "SELECT body FROM {table} WHERE {search}",
    "SELECT highlight(body) FROM {table} WHERE {search} AND length(body) > {number}",
    "SELECT service, count(*) FROM {table} WHERE NOT {search} OR service = 'db' GROUP BY 1",
    "SELECT {search} AS found FROM {table} WHERE search(body, '-login')",
)
#: The relations that each user searches. The views hide rows and columns, and one has a constant column.
_READERS = (
    *[("crate", "logs")] * 3,
    *(("crate", "fine"), ("crate", "old"), ("crate", "bare")),
    *(("reader", "some_rows"), ("reader", "some_columns")),
)


class Outcome(NamedTuple):
    statement: CompiledStatement | None
    #: The rows, or the message of the error.
    answer: Any
    is_kept: bool = False


class Searcher:
    """Two sessions of one user, of which only the first may use templates."""

    def __init__(self, node: LocalNode, user: str = "crate") -> None:
        self._node = node
        self._sessions = [Session(node.statements.for_sessions, user=user, aborts_transactions=False) for _ in "ab"]

    async def __aenter__(self) -> Searcher:
        fresh = self._sessions[1]
        await fresh.execute(await fresh.compile(f"SET {CLOSED_PATHS} = 'plan_templates'"), ())
        return self

    async def __aexit__(self, *_: object) -> None:
        for session in self._sessions:
            await session.aclose()

    async def compare(self, query: str, *parameters: Any, runs: bool = True) -> Outcome:
        kept, fresh = [await self._search(session, query, parameters, runs=runs) for session in self._sessions]
        assert not fresh.is_kept
        assert kept.answer == fresh.answer, (query, parameters)
        assert is_equivalent(kept.statement, fresh.statement), (query, parameters)
        return kept

    async def _search(self, session: Session, query: str, parameters: Any, *, runs: bool) -> Outcome:
        try:
            compiled = await session.compile(query)
            if compiled.search_parameters:
                compiled = await bind_searches(session, compiled, parameters)
            rows = await collect_rows(await session.execute(compiled, parameters)) if runs else []
        except CrateError as error:
            return Outcome(None, error.message)
        plan = compiled.plan
        if compiled.literals:
            plan = fill_in(plan, compiled.literals, self._node.cluster.state)
        is_kept = (AccessPath.PLAN_TEMPLATES, TAKEN) in compiled.path_notes
        statement = replace(compiled, plan=plan, literals=(), path_notes={}, state_version=0)
        return Outcome(statement, sorted(map(tuple, rows), key=repr), is_kept)


async def create_views(node: LocalNode) -> None:
    await node.sql("CREATE VIEW some_rows AS SELECT * FROM logs WHERE service <> 'db'")
    await node.sql("CREATE VIEW some_columns AS SELECT body, 'api' AS service, span_id FROM logs")
    await node.sql("CREATE USER reader")
    await node.sql("GRANT DQL ON VIEW some_rows, some_columns TO reader")


def change_words(chance: random.Random, text: str) -> str:
    def change(word: re.Match[str]) -> str:
        return chance.choice(_LETTERS if word[0].isalpha() else _OTHERS) if chance.random() < 0.7 else word[0]

    return _WORD.sub(change, text)


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=3))
def test_kept_and_fresh_plans_agree_for_every_form(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    records = make_records(chance, range(30))
    forms = chance.sample(EVERY_FORM, effort.choose(short=15, long=len(EVERY_FORM)))
    outcomes: list[bool] = []

    async def try_form(searcher: Searcher, table: str, form: str) -> None:
        query = chance.choice(_QUERIES)
        function = chance.choice(("search", "search_record"))
        is_literal = chance.random() < 0.4
        texts = [change_words(chance, form) for _ in range(7)]
        for text in (*texts, form):
            search = f"{function}(body, {quote_literal(text) if is_literal else '?'})"
            statement = query.format(table=table, search=search, number=chance.randrange(9))
            outcome = await searcher.compare(statement, *[] if is_literal else [text], runs=text == form)
            outcomes.append(outcome.is_kept)

    async def script(node: LocalNode) -> None:
        await create_logs(node, chance.choice((12, 1000)))
        await create_views(node)
        for table in ("fine", "old", "bare"):
            await create(node, table)
            await insert(node, table, records)
        for form in forms:
            user, table = chance.choice(_READERS)
            async with Searcher(node, user) as searcher:
                if table in ("fine", "old", "bare"):
                    await try_form(searcher, table, make_search(chance, records, depth=1).text)
                    table = "logs"
                await try_form(searcher, table, form)

    run_local_script(script, tmp_path)
    assert sum(outcomes) > len(outcomes) // 10


@pytest.mark.parametrize("function", ["search", "search_record"])
def test_the_usual_searches_are_not_compiled_for_new_words(tmp_path: Path, function: str) -> None:
    forms = (
        "{0}",
        "{0} service:web-{1}",
        '"{0} now" -status:50{1}',
        "{0}* level:error",
        "{0} OR req-{1}",
        "status>{1}",
    )

    async def script(node: LocalNode) -> None:
        await create_logs(node)
        async with Searcher(node) as searcher:
            for form in forms:
                for day, word in enumerate(("late", "refused", "timeout"), 1):
                    text = form.format(word, day)
                    start = f"SELECT highlight(body) FROM logs WHERE {function}(body, "
                    outcomes = [
                        await searcher.compare(f"{start} ?) AND time > ?", text, 0, runs=day == 3),
                        await searcher.compare(f"{start} ?) AND time < '2026-03-0{day}'", text, runs=day == 3),
                        await searcher.compare(f"{start} '{text}') AND time < '2026-03-0{day}'", runs=day == 3),
                    ]
                assert [outcome.is_kept for outcome in outcomes] == [True] * 3, form
            for text in ("service:(a OR b)", "service:(c OR d)", "service:(db OR db)"):
                await searcher.compare(f"{start} ?)", text, runs=False)

    run_local_script(script, tmp_path)


def test_a_kept_plan_ends_with_a_privilege_or_a_change_of_the_fields(tmp_path: Path) -> None:
    query = "SELECT span_id FROM logs WHERE search(body, ?)"

    async def keep_plan(searcher: Searcher, field: str) -> None:
        outcomes = [await searcher.compare(query, f"{field}={word}") for word in ("one", "two", "three")]
        assert outcomes[-1].is_kept

    async def script(node: LocalNode) -> None:
        await create_logs(node)
        await create_views(node)
        async with Searcher(node) as owner, Searcher(node, "reader") as reader:
            await keep_plan(owner, "service")
            assert (await reader.compare(query, "service=api")).statement is None
            await node.sql("GRANT DQL ON TABLE logs TO reader")
            await keep_plan(reader, "service")
            assert (await reader.compare(query, "service=api")).answer == [("a",)]
            await node.sql("REVOKE DQL ON TABLE logs FROM reader")
            for text in ("service=api", "service=db"):
                assert (await reader.compare(query, text)).statement is None

            await keep_plan(owner, "team")
            await node.sql("INSERT INTO logs (span_id, attributes) VALUES ('d', {team = 'red'})")
            await node.sql("REFRESH TABLE logs")
            assert (await owner.compare(query, "team=red")).answer == [("d",)]

    run_local_script(script, tmp_path)
