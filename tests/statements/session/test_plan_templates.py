"""Tests that a plan is reused for other literals only if compiling the new text would give the same statement."""

from __future__ import annotations

import time
from typing import Any

import msgspec
import pytest
import trio
from hypothesis import example, given, settings
from hypothesis import strategies as st

from cratepy.cluster.metadata.commands import apply
from cratepy.errors import CrateError
from cratepy.execution.engine.constants import fold
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ViewDefinition
from cratepy.model.cluster.commands import CreatePartitions, NewPartition
from cratepy.model.cluster.state import ClusterState, NodeInfo, ShardCopy, ShardRouting
from cratepy.model.plan.plans import CompiledStatement, key_read
from cratepy.model.plan.relations import KeyRead
from cratepy.model.settings.access_paths import CLOSED_PATHS, normalize_closed_paths
from cratepy.runtime.clock import SystemClock
from cratepy.sql.compiler import compile_text
from cratepy.sql.parse.literal_slots import split_text
from cratepy.sql.plan.generic_plans import fill_in
from cratepy.sql.session_view import SessionView
from cratepy.statements.session.compiling import Compiler
from tests import effort
from tests.named_limits import limits
from tests.sql.analyze.helpers import with_tables

DAY = 86_400_000
KEY_TYPES = {"big": "bigint", "small": "integer", "words": "text", "times": "timestamptz"}
METRICS = """CREATE TABLE m (ts timestamptz, local timestamp, d date, tags object AS (host text), loose object(ignored),
    x double precision, r real, s smallint, n numeric(5, 2), v varchar(3), c character(3), address ip,
    line text, body text INDEX USING FULLTEXT, u uuid, fine timestamptz(6),
    day timestamptz AS date_trunc('day', ts)) PARTITIONED BY (day)"""


def _state(days: int) -> ClusterState:
    """Return a cluster of one node with the keyed tables, a view, and a partition of ``m`` for each day."""
    keyed = [f"CREATE TABLE {name} (id {key} PRIMARY KEY, a integer, b text)" for name, key in KEY_TYPES.items()]
    state = with_tables(METRICS, *keyed)
    partitions = tuple(NewPartition(f"day-{day}", (str(day * DAY),)) for day in range(days))
    state = apply(state, CreatePartitions(table_uuid="table-0", partitions=partitions))
    copy = ShardCopy(allocation_id="a0", node_id="n1", is_primary=True, state="started")
    tables = {
        uuid: msgspec.structs.replace(
            table,
            routing=tuple(
                ShardRouting(shard=s.shard, primary_term=1, in_sync=("a0",), copies=(copy,)) for s in table.routing
            ),
        )
        for uuid, table in state.tables.items()
    }
    node = NodeInfo(id="n1", name="n1", ephemeral_id="e", host="h", transport_port=1, http_port=2, psql_port=3)
    view = ViewDefinition(RelationName("doc", "seven"), 200, "SELECT id, a FROM doc.big WHERE id = 7", "crate")
    return msgspec.structs.replace(
        state, version=days, master_id="n1", nodes={"n1": node}, tables=tables, views={"doc.seven": view}
    )


STATE = _state(days=3)


def with_literals(compiled: CompiledStatement, state: ClusterState) -> CompiledStatement:
    """Return a statement with the values that a template has bound in place of its parameters."""
    if not compiled.literals:
        return compiled
    return msgspec.structs.replace(compiled, plan=fill_in(compiled.plan, compiled.literals, state), literals=())


class CountingCompiler:
    """A node's compiler, the cluster that it sees, and the number of texts that it has compiled."""

    node_id, is_joined, refuses_reads = "n1", True, False

    def __init__(self, entries_max: int = 100) -> None:
        self.state, self.compilations = STATE, 0
        self._compiler = Compiler(self._count, cluster=self, fold=fold, clock=SystemClock(), entries_max=entries_max)

    def _count(self, text: str, **arguments: Any) -> list[CompiledStatement]:
        self.compilations += 1
        return compile_text(text, **arguments)

    def compile(self, text: str, view: SessionView | None = None) -> CompiledStatement:
        view = view or SessionView()
        key = (view.user, view.search_path, tuple(view.settings.items()))
        compiled = trio.run(lambda: self._compiler.compile(text, parameter_types=(), view=view, view_key=key))
        return with_literals(compiled, self.state)

    def reuses(self, text: str, view: SessionView | None = None) -> bool:
        """Return True if the text is not compiled. Its statement or its error must be that of a new compiler."""
        before, fresh = self.compilations, CountingCompiler()
        fresh.state = self.state
        assert self._outcome(text, view) == fresh._outcome(text, view), text
        return self.compilations == before

    def _outcome(self, text: str, view: SessionView | None) -> object:
        try:
            # The notes say whether a template was used.
            compiled = msgspec.structs.replace(self.compile(text, view), path_notes={})
            return _without_estimates(_without_repeated_key(msgspec.to_builtins(compiled)))
        except CrateError as error:
            return type(error), error.message


_LISTS = {"in": ["items"], "lit": ["value"], KeyRead.__struct_config__.tag: ["keys"]}


def _without_repeated_key(statement: Any) -> Any:
    """Drop a filter that only repeats the key of a lookup. A template cannot know that two values will be equal."""
    for phase in statement["plan"].get("phases", ()):
        relation = phase["relation"]
        while "child" in relation:
            relation = relation["child"]
        match relation:
            case {"$": "key", "keys": [[key]], "filter": {"function": "op_=", "arguments": [{"name": "id"}, value]}}:
                if key == value:
                    relation["filter"] = None
        if relation.get("filter") is None:
            relation.pop("filter", None)
    return statement


def _without_estimates(value: Any) -> Any:
    """Return a plan without its estimates, the texts that name its matches, and repetitions in lists of values."""
    if isinstance(value, dict):
        parts = {name: _without_estimates(part) for name, part in value.items() if name != "likely_rows"}
        if listed := next((name for name in _LISTS.get(value.get("$", ""), ()) if type(parts[name]) is list), None):
            parts[listed] = list({repr(item): item for item in parts[listed]}.values())
        return parts | ({"name": ""} if str(value.get("name")).startswith("MATCH(") else {})
    return [_without_estimates(part) for part in value] if isinstance(value, list | tuple) else repr(value)


def _taught(form: str, *literals: object) -> CountingCompiler:
    compiler = CountingCompiler()
    for literal in literals:
        compiler.reuses(form.format(literal))
    return compiler


NUMBERS, WORDS = (1, 2, 300), ("'a'", "'b'", "'it''s ä'")
TIMES = ("'1970-01-01'", "'1970-01-02T10:00:00Z'", "'1970-01-03 01:00:00+02'")
INTERVALS = ("'5 minutes'", "'3600s'", "'1 month 2 days'")


@pytest.mark.parametrize(
    ("form", "literals"),
    [
        ("SELECT id, a FROM big WHERE id = {}", (7_000_000_000, 8_000_000_000, 9_000_000_000)),
        ("select * from doc.small where id={} limit 1;", (1, 2, "003")),
        ('SELECT "a" AS x FROM "words" WHERE words.id = {}', ("'it'", "'is'", "''")),
        ("SELECT a + 1 FROM big WHERE id IN ({0}, 1{0}, 77) AND a <> {0}", NUMBERS),
        ("SELECT a FROM words WHERE _id = {}", WORDS),
        ("SELECT a FROM big WHERE a > {}", (-1, -2, -3)),
        ("SELECT date_trunc('minute', ts), max(x) FROM m WHERE ts >= {} GROUP BY 1 ORDER BY 1", (5, DAY, 2 * DAY)),
        ("SELECT * FROM m WHERE tags['host'] = {} ORDER BY ts DESC LIMIT 1", WORDS),
        ("SELECT CASE WHEN x > 5 THEN 1 END FROM m WHERE 1 = 1 AND ts BETWEEN {} AND '1970-01-05'", TIMES),
        ("SELECT x FROM m WHERE local < {}::timestamp", TIMES),
        ("SELECT x FROM m WHERE ts < CAST({} AS timestamptz)", TIMES),
        ("SELECT x FROM m WHERE ts > TIMESTAMP WITH TIME ZONE {}", TIMES),
        ("SELECT x FROM m WHERE x > {0} AND r < {0}", (1.5, 2.5, 90.0)),
        ("SELECT x FROM m WHERE x > {}", NUMBERS),
        ("SELECT x FROM m WHERE line LIKE {}", ("'%a%'", "'%b%'", "'%c_'")),
        ("SELECT x FROM m WHERE ts = (SELECT max(ts) FROM m WHERE ts < {})", (5, DAY, 2 * DAY + 1)),
        ("SELECT a FROM big WHERE id = {} + 1", NUMBERS),
        ("SELECT a FROM big WHERE a > 5{}", (-1, -2, -3)),
        ("SELECT a FROM words WHERE id = {}", ("'a'", "'b'", "'c\\'")),
        ("SELECT x FROM m WHERE {} <= ts", TIMES),
        ("SELECT x FROM m WHERE ts > {}", (1.5, 2.5, 3.5)),
        ("SELECT x FROM m WHERE ts > to_timestamp({})", (1, 2, 86_400)),
        ("SELECT x FROM m WHERE fine > to_timestamp({} / 1000.0)", (1, 2, 300)),
        ("SELECT x FROM m WHERE ts > now() - INTERVAL {}", INTERVALS),
        ("SELECT x FROM m WHERE ts > now() - {}", INTERVALS),
        ("SELECT x FROM m WHERE ts > current_timestamp - {}::interval", INTERVALS),
        ("SELECT x FROM m WHERE ts > now() - {} * INTERVAL '1 second'", NUMBERS),
        ("SELECT x FROM m WHERE ts > date_trunc('hour', TIMESTAMP {} AT TIME ZONE 'UTC') - INTERVAL '1' DAY", TIMES),
        ("SELECT x FROM m WHERE line = lower({})", WORDS),
        ("SELECT x FROM m WHERE v = {}", WORDS),
        ("SELECT time_bucket_gapfill('1m', ts), max(x) FROM m WHERE ts > {} AND ts < '1970-01-05' GROUP BY 1", TIMES),
        ("SELECT time_bucket_gapfill('1m', ts, {}, '1970-01-05') AS t, max(x) FROM m GROUP BY 1", TIMES),
        ("WITH b AS (SELECT {}::timestamptz AS t) SELECT x FROM m, b WHERE ts > b.t", TIMES),
        ("SELECT x FROM m WHERE line ~ {}", ("'^(a|b)$'", "'^(c)$'", "'^(a\\.b|d)$'")),
        ("SELECT x FROM m WHERE 'All' IN ({0}) OR line IN ({0})", WORDS),
        ("SELECT x FROM m WHERE line = ANY({})", ("'{a}'", "'{a,b}'", "'{c,d,e}'")),
        ("SELECT x FROM m WHERE u = {}", tuple(f"'{digit * 8}-0000-0000-0000-000000000000'" for digit in "1aF")),
        ("SELECT x FROM m WHERE MATCH(body, {}) ORDER BY ts DESC LIMIT 9", WORDS),
        ("SELECT x FROM m WHERE line IN ({})", ("'a', 'b', 'c'", "'d','e','f','g'", "'h', ',', 'i'")),
        ("SELECT x FROM m WHERE line <> ALL(ARRAY[{}])", ("'a', 'b', 'c'", "'d','e','f','g'", "'h', ',', 'i'")),
        ("SELECT a FROM big WHERE id IN ({})", ("1,2,3,4,5", "6,7,8,9,10,11", "1,2,3,4,5,6,7")),
        ("SELECT a FROM big WHERE id = ANY([{}])", ("1,2,3", "6,7,8,9", "4,5,6")),
        ("SELECT big.a FROM big JOIN small ON big.a = small.a WHERE big.b = {}", WORDS),
        ("SELECT a FROM big WHERE id = 1 -- a = {}", NUMBERS),
        ("/* it's {0} */ SELECT a AS \"it's\" FROM big WHERE id = {0} /*traceparent='{0}'*/;", NUMBERS),
        ("SELECT a FROM big WHERE id = $1 /* {} */", NUMBERS),
        ("INSERT INTO big (id, a) VALUES (?, 5) -- {}", NUMBERS),
        ("UPDATE big /* {} */ SET a = $2 WHERE id = $1", NUMBERS),
    ],
)
def test_the_third_text_of_a_shape_is_not_compiled(form: str, literals: tuple[object, ...]) -> None:
    assert _taught(form, *literals[:2]).reuses(form.format(literals[2]))


@pytest.mark.parametrize("cast", ["", "::timestamptz"])
@pytest.mark.parametrize(
    "form",
    [
        "SELECT date_trunc('minute', ts), max(x) FROM m WHERE ts BETWEEN {} AND '1970-01-05' GROUP BY 1",
        "SELECT x FROM m WHERE ts > {0} OR ts < {0}",
        "SELECT x FROM m WHERE ts = {}",
    ],
)
def test_times_in_milliseconds_have_templates_with_postgres_compatibility(form: str, cast: str) -> None:
    compiler, view = CountingCompiler(), SessionView(settings={"compatibility": "postgres"})
    reused = [compiler.reuses(form.format(text + cast), view) for text in TIMES]
    assert reused == [False, False, True]
    for text in ("'1970-01-02 00:00:00.0005'", "'1969-12-31 23:59:59.999001'", "'1970-01-02 00:00:00.000999'"):
        assert compiler.reuses(form.format(text + cast), view) or " = " in form


def test_a_reused_plan_reads_by_key_and_prunes_partitions() -> None:
    form = "SELECT a FROM big WHERE id = {}"
    assert key_read(_taught(form, 1, 2).compile(form.format(3)).plan) is not None
    form = "SELECT x FROM m WHERE ts >= {}"
    (phase,) = _taught(form, 1, 2).compile(form.format(2 * DAY + 5)).plan.phases  # type: ignore[union-attr]
    assert [source.table_uuid for source in phase.shards] == ["day-2"]


@pytest.mark.parametrize(
    ("form", "literals"),
    [
        ("SELECT a FROM big WHERE id = {}", (1, 2, "'8'")),
        ("SELECT a FROM big WHERE id = {}", (1, 2, "8 AND a = 1")),
        ("SELECT a FROM small WHERE id = {}", (1, 2, 2147483648)),
        ("SELECT a FROM small WHERE id = {}", (2147483648, 2147483649, 2147483650)),
        ("SELECT x FROM m WHERE s = {}", (1, 2, 40_000)),
        ("SELECT a FROM words WHERE id = {}", ("'a'", "'b'", "E'c'")),
        ("SELECT a FROM words WHERE id = E{}", ("'a'", "'b'", "'c\\n'")),
        ("SELECT a FROM words WHERE id = {}", ("'a'", "'b'", "'c")),
        ("SELECT x FROM m WHERE ts > {}", (*TIMES[:2], "'no time'")),
        ("SELECT x FROM m WHERE ts >= {}", (1.5, 2.5, 1772402410525.5)),
        ("SELECT x FROM m WHERE d = {}", (0, DAY, 5)),
        ("SELECT x FROM m WHERE n = {}", (1.5, 2.5, 3.125)),
        ("SELECT x FROM m WHERE x > {}", (1.5, 2.5, "0.12345678901234567890123")),
        ("SELECT a > {} FROM big", NUMBERS),
        ("SELECT {0} FROM big WHERE id = {0}", NUMBERS),
        ("SELECT a FROM big WHERE id = {} + 1", (1, 2, 2147483647)),
        ("SELECT a FROM big WHERE id = 6 / {}", (1, 2, 0)),
        ("SELECT x FROM m WHERE ts > now() - INTERVAL {}", (*INTERVALS[:2], "'0.0005 seconds'")),
        ("SELECT x FROM m WHERE ts > now() - {}", (*INTERVALS[:2], "'3600'")),
        ("SELECT x FROM m WHERE line = repeat('x', {})", NUMBERS),
        ("SELECT x FROM m WHERE date_trunc({}, ts) = 0", ("'day'", "'hour'", "'week'")),
        ("SELECT x FROM m WHERE line IN ({} || 'x')", ("'a', 'b', 'c'", "'d','e','f'", "'g', 'h', 'i', 'j'")),
        ("SELECT DISTINCT ON ({}) 1, 2, a FROM big", (1, 2, 3)),
        ("SELECT 1, 2, a FROM big ORDER BY id > 1, {}", (1, 2, 3)),
        ("SELECT {} a FROM big WHERE b ~ 'x'", ("/* a */", "/* b */", "/* compatibility=postgres */")),
        ("SELECT a /* {} */ b */ FROM big", ("/* 1", "/* 2", "3")),
        ("SELECT a FROM big {}", ("/* a */", "/* b */", "/* c")),
        ("SELECT a FROM big WHERE b = $$/* {} */$$", NUMBERS),
        ("SELECT a FROM big WHERE a > 1 LIMIT {}", (1, 2, 0)),
        ("SELECT a FROM big WHERE a > $1 AND b = {}", WORDS),
        ("DELETE FROM big WHERE a = {}", NUMBERS),
    ],
)
def test_anything_else_is_compiled(form: str, literals: tuple[object, ...]) -> None:
    assert not _taught(form, *literals[:2]).reuses(form.format(literals[2]))


def test_a_literal_that_begins_to_vary_widens_the_template() -> None:
    form = "SELECT a FROM big WHERE a > {0[0]} AND b = '{0[1]}'"
    compiler = _taught(form, (1, "x"), (2, "x"))
    assert [compiler.reuses(form.format(pair)) for pair in ((3, "x"), (3, "y"), (4, "z"))] == [True, False, True]


def test_a_literal_that_cannot_be_a_parameter_divides_the_shape() -> None:
    form = "SELECT x FROM m WHERE date_trunc('{0[0]}', ts) = {0[1]}"
    compiler = _taught(form, *((unit, time) for time in range(3) for unit in ("day", "hour")))
    assert [compiler.reuses(form.format((unit, 9))) for unit in ("day", "hour", "week")] == [True, True, False]


@pytest.mark.parametrize(
    ("form", "reason"),
    [
        ("SELECT a > {} FROM big", "the name or type of a result column depends on a literal that varies"),
        ("SELECT a FROM big WHERE a % {} = 0", "a literal that varies is an argument of a function of columns"),
        ("SELECT a FROM big WHERE a > $1 AND id = {}", "it has parameters beside the literals that vary"),
        ("SELECT x FROM m WHERE d = {}", "the meaning of a literal of this type depends on its value"),
        ("SELECT a FROM big WHERE id = {}" + " " * limits.PLAN_TEMPLATE_CHARS_MAX, "the text is too long"),
    ],
    ids=lambda text: text[:40],
)
def test_a_statement_says_why_it_has_no_template(form: str, reason: str) -> None:
    assert ("plan_templates", reason) in _taught(form, 2).compile(form.format(3)).path_notes


def test_a_template_keeps_its_plan_when_the_state_changes_elsewhere() -> None:
    form = "SELECT x FROM m WHERE ts >= {}"
    compiler = _taught(form, 1, 2)
    compiler.state = msgspec.structs.replace(STATE, version=STATE.version + 1)
    assert compiler.reuses(form.format(3))


def test_a_shape_without_a_template_is_tried_only_a_few_times() -> None:
    compiler = _taught("SELECT a > {} FROM big", *range(20))
    assert compiler.compilations == 20 + limits.PLAN_TEMPLATE_FAILURES_MAX


def test_a_template_is_not_shared_between_session_views() -> None:
    compiler = _taught("SELECT a FROM big WHERE id = {}", 1, 2)
    for view in (SessionView(search_path=("other",)), SessionView(user="nobody")):
        assert not compiler.reuses("SELECT a FROM big WHERE id = 3", view)


def test_a_new_partition_is_read() -> None:
    form = "SELECT x FROM m WHERE ts >= {}"
    compiler = _taught(form, 1, 2)
    compiler.state = _state(days=4)
    assert [compiler.reuses(form.format(literal)) for literal in (3, 4, 5)] == [False, True, True]


@pytest.mark.parametrize("name", ["plan_templates", "key_texts"])
def test_templates_can_be_closed(name: str) -> None:
    compiler, view = CountingCompiler(), SessionView(settings={CLOSED_PATHS: normalize_closed_paths(name)})
    assert not any(compiler.reuses(f"SELECT a FROM big WHERE id = {key}", view) for key in range(4))


def test_the_number_of_templates_is_bounded() -> None:
    compiler = CountingCompiler(entries_max=2)
    for name in "xyz":
        for key in (1, 2):
            compiler.compile(f"SELECT a AS {name} FROM big WHERE id = {key}")
    assert compiler.reuses("SELECT a AS z FROM big WHERE id = 8")
    assert not compiler.reuses("SELECT a AS x FROM big WHERE id = 8")


def test_matching_a_pathological_text_is_fast() -> None:
    started = time.process_time()
    for part in (" ", "(", "= (", "'", "''", "1.", "9", "in ", "timestamp ", "/* ", "1,", "'',", "e'", '"', "$a"):
        split_text(f"select a from t where id = {part * (4_000 // len(part))} 7")
    assert time.process_time() - started < 1, "a loop over all ways to divide a text"


def _quoted(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


KINDS_OF_LITERALS = [
    st.integers(0, 3 * DAY) | st.sampled_from([0, 7, "007", 32767, 32768, DAY, 2147483647]),
    st.integers(-40_000, -1) | st.sampled_from(["-0", -32768, -2147483647]),
    st.integers(2**31, 2**64) | st.integers(2**31, 2**54),
    st.sampled_from(["7.5", "0.1", "0.30000000000000004", "1.25", "1772402410525.5", "0.10000000000000000001"]),
    st.text(st.characters(codec="utf-8"), max_size=5).map(_quoted),
    st.sampled_from(["1 hour", "90s", "1 day", "1 mon", "36 hours", "5", "0.0001 s", "1:30", "P1D"]).map(_quoted),
    st.sampled_from(
        ["1970-01-02", "1970-01-02 03:04:05.678", "1970-01-02 03:04:05.678901", "19700102", "today", "epoch", "12"]
    ).map(_quoted),
    st.lists(st.integers(0, 40_000), min_size=3, max_size=4).map(lambda numbers: str(numbers)[1:-1]),
    st.sampled_from(["1", " 2", "1970-01-02", "1970-01-02 03:04+05", "infinity", "10.0.0.1", "::1", "1.5"]).map(
        _quoted
    ),
]
CONDITIONS = (
    *("= {}", "> {}", "<> {}", "BETWEEN 5 AND {}", "NOT IN (7, {})", "IN ({})", "= ANY([{}])", "= ANY({})", "= - {}"),
    *(
        "< {}::timestamp",
        ">= TIMESTAMPTZ {}",
        "< {}::date",
        "= {}::text",
        "> {} + 1",
        "< 2.5 * {}",
        "> coalesce({}, NULL)",
    ),
    *(">= to_timestamp({})", "> now() - {}", "> now() - INTERVAL {}", "< {}::timestamptz + INTERVAL '1 day'", "~ {}"),
)
VIEWS = [
    SessionView(settings=compatibility | zone)
    for compatibility in ({}, {"compatibility": "postgres"})
    for zone in ({}, {"timezone": "Europe/Berlin"})
]
FORMS = st.builds(
    lambda columns, source, condition, rest: f"SELECT {columns} FROM {source[0]} WHERE {source[1]} {condition}{rest}",
    st.sampled_from(["*", "count(*)", "7", "DISTINCT 1"]),
    st.sampled_from(
        [(table, "id") for table in (*KEY_TYPES, "seven")]
        + [("m", column) for column in ("ts", "local", "d", "day", "fine", "x", "r", "s", "n", "v", "c", "address")]
        + [("m", operand) for operand in ("tags['host']", "loose['k']", "s + 1", "-x")]
    ),
    st.sampled_from(CONDITIONS),
    st.sampled_from(["", ";", " LIMIT 1", " LIMIT 0", " OR 1 = 2", " OFFSET 1"]),
)


@given(
    form=FORMS,
    literals=st.one_of([st.lists(kind, min_size=4, max_size=4) for kind in KINDS_OF_LITERALS]),
    view=st.sampled_from(VIEWS),
)
@settings(max_examples=effort.choose(short=150, long=1500), deadline=None)
@example(form="SELECT * FROM m WHERE s = ANY([{}])", literals=[0, 0, 32768, 1], view=VIEWS[0])
@example(form="SELECT * FROM seven WHERE id = - {}", literals=[-1, -1, -2, -7], view=VIEWS[0])
def test_a_reused_plan_equals_the_compiled_plan(form: str, literals: list[object], view: SessionView) -> None:
    compiler = CountingCompiler()
    # A template for microseconds rightly serves coarser times with its own, wider plan, so such a literal comes last.
    for literal in sorted(literals, key=lambda one: ".678901" in str(one)):
        compiler.reuses(form.format(literal), view)
