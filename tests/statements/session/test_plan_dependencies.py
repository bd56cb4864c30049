"""Tests that a cached plan outlives exactly those changes of the cluster state that do not concern it.

A seeded history applies DDL, grants, refreshes and changes of the routing to a cluster state. After each, statements go
through the plan cache, the templates and PostgreSQL's prepared statements, and must equal a new compilation.
"""

from __future__ import annotations

import contextlib
import itertools
from collections import Counter
from collections.abc import Awaitable, Callable
from random import Random
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
import trio
from msgspec.structs import replace

from cratepy.cluster.metadata.commands import apply
from cratepy.errors import CrateError, UnsupportedFeature
from cratepy.execution.engine.constants import fold
from cratepy.model.catalog.materialized_views import RefreshClaim
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.rollups import ShardMark, shard_key
from cratepy.model.cluster import commands
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.state import ClusterState, NodeInfo
from cratepy.model.cluster.state_reads import StateRecorder, get_whole_state
from cratepy.model.plan.plans import CompiledStatement
from cratepy.protocols.node.capabilities import PROTOCOL_LEVEL
from cratepy.resources.caches import COUNTERS, CacheName
from cratepy.runtime.clock import SystemClock
from cratepy.server.postgres.portals import PreparedStatement
from cratepy.sql.analyze.query.rollups import describe_rollup
from cratepy.sql.compiler import compile_text
from cratepy.sql.session_view import SessionView
from cratepy.sql.upgrades import make_target
from cratepy.statements.session.compiling import Compiler
from cratepy.statements.session.session import Session, SessionServices
from cratepy.types.data_types import INTEGER
from tests import effort
from tests.cluster.allocation.balancing import finish_recoveries
from tests.server.fakes import Fakes
from tests.statements.session.test_plan_templates import with_literals

DAY = 86_400_000
INT4_OID = 23
NODES = {
    name: NodeInfo(
        id=name,
        name=name,
        ephemeral_id=name,
        host=name,
        transport_port=1,
        http_port=2,
        psql_port=3,
        protocol_level=PROTOCOL_LEVEL,
    )
    for name in ("n1", "n2")
}
COLUMNS = "(id int, ts timestamptz, v int"
PLAIN = f"{COLUMNS}, PRIMARY KEY (id)) CLUSTERED INTO 2 SHARDS"
PARTITIONED = f"{COLUMNS}, day timestamptz AS date_trunc('day', ts)) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day)"
HOURLY = "AS SELECT date_trunc('hour', ts) AS ts, id, sum(v) AS v FROM {} GROUP BY 1, 2"
DAILY = "AS SELECT date_trunc('day', ts) AS ts, id, sum(v) AS v FROM {} GROUP BY 1, 2"
FUNCTION = "(int) RETURNS {} LANGUAGE python AS 'def f(x): return x'"
SETUP = (
    f"CREATE TABLE doc.a {PLAIN}",
    f"CREATE TABLE doc.b {PARTITIONED}",
    f"CREATE TABLE doc.c {PLAIN}",
    "CREATE VIEW doc.w AS SELECT * FROM doc.a WHERE v > 0",
    f"CREATE MATERIALIZED VIEW doc.r {HOURLY.format('doc.b')}",
    f"CREATE FUNCTION doc.f{FUNCTION.format('int')}",
    "CREATE TYPE doc.mood AS ENUM ('sad')",
    "CREATE SEQUENCE doc.numbers",
    "CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1')",
    "CREATE USER ann",
    "CREATE ROLE staff",
    "GRANT staff TO ann",
    "GRANT ALL ON SCHEMA doc TO staff",
)
CHANGES = (
    f"CREATE TABLE {{s}}.{{t}} {PLAIN}",
    f"CREATE TABLE {{s}}.{{t}} {PARTITIONED}",
    "DROP TABLE {s}.{t} CASCADE",
    "ALTER TABLE {s}.{t} ADD COLUMN x{n} text",
    "ALTER TABLE {s}.{t} DROP COLUMN v",
    "ALTER TABLE {s}.{t} RENAME COLUMN v TO x{n}",
    "ALTER TABLE {s}.{t} ALTER COLUMN v SET DEFAULT {n}",
    "ALTER TABLE {s}.{t} RENAME TO {u}",
    "ALTER TABLE {s}.{t} SET (number_of_replicas = {bit})",
    'ALTER TABLE {s}.{t} SET ("blocks.read" = {rarely})',
    'ALTER TABLE {s}.{t} SET ("blocks.write" = {rarely})',
    "ALTER TABLE doc.b PARTITION (day = {day}) CLOSE",
    "ALTER TABLE doc.b PARTITION (day = {day}) OPEN",
    "ALTER CLUSTER SWAP TABLE {s}.{t} TO doc.{u}",
    "CREATE OR REPLACE VIEW {s}.{t} AS SELECT id, ts, v FROM doc.{u} WHERE v > {n}",
    "DROP VIEW {s}.{t}",
    "ALTER VIEW {s}.w OWNER TO ann",
    f"CREATE MATERIALIZED VIEW {{s}}.{{t}} {HOURLY.format('doc.{u}')}",
    f"CREATE MATERIALIZED VIEW doc.q {DAILY.format('doc.r')}",
    "DROP MATERIALIZED VIEW {s}.{t} CASCADE",
    f"CREATE FOREIGN TABLE {{s}}.{{t}} {COLUMNS}) SERVER far",
    "DROP FOREIGN TABLE {s}.{t}",
    f"CREATE FUNCTION {{s}}.f{FUNCTION.format('bigint')}",
    "DROP FUNCTION {s}.f(int)",
    "CREATE TYPE {s}.mood AS ENUM ('glad', 'sad')",
    "ALTER TYPE {s}.mood ADD VALUE 'm{n}'",
    "DROP TYPE {s}.mood",
    "CREATE SEQUENCE {s}.numbers",
    "DROP SEQUENCE {s}.numbers",
    "GRANT {privilege} ON {securable} TO {role}",
    "DENY {privilege} ON {securable} TO {role}",
    "REVOKE {privilege} ON {securable} FROM {role}",
    "GRANT staff TO ann",
    "REVOKE staff FROM ann",
)
#: Each statement has one number, which is a fixed literal, a changing one or a parameter.
STATEMENTS = (
    "SELECT * FROM {t} WHERE id = {n}",
    "SELECT count(*) FROM {t} WHERE v > {n}",
    "SELECT date_trunc('day', ts), sum(v) FROM {t} WHERE id > {n} GROUP BY 1",
    "SELECT v FROM {t} WHERE ts >= '1970-01-02' AND v < {n}",
    "SELECT x.v FROM {t} x JOIN doc.{u} y ON x.id = y.id WHERE y.v = {n}",
    "SELECT v FROM {t} WHERE v > (SELECT max(v) FROM {u} WHERE id < {n})",
    "WITH x AS MATERIALIZED (SELECT v FROM {t}) SELECT * FROM x WHERE v = {n}",
    "SELECT f(v) FROM {t} WHERE v > {n}",
    "SELECT 'sad'::mood, '{u}'::regclass FROM {t} WHERE v > {n}",
    "SELECT id FROM sys.shards WHERE id > {n}",
    "INSERT INTO {t} (id, v) VALUES (nextval('numbers'), {n})",
    "INSERT INTO {t} (id) SELECT v FROM {u} WHERE v > {n}",
    "UPDATE {t} SET v = 1 WHERE id = {n}",
    "DELETE FROM {t} WHERE v > {n}",
    "EXPLAIN SELECT sum(v) FROM {t} WHERE id > {n}",
)
NAMES = "aabbcwrrq"


class Node:
    """A node's compiler and sessions, on a cluster state that the test changes as the master would."""

    node_id, is_joined, refuses_reads = "n1", True, False

    def __init__(self) -> None:
        self.state = ClusterState(version=1, master_id="n1", nodes=NODES)
        self.counts = SimpleNamespace(version=0, table_versions={}, rows={}, busy_nodes=frozenset())
        self.level, self.compilations, self._ids = PROTOCOL_LEVEL, 0, itertools.count()
        clock = SystemClock()
        compiler = Compiler(
            self._count, cluster=self, fold=fold, clock=clock, row_counts=self.counts, protocol_level=lambda: self.level
        )
        self._services = SessionServices(clock=clock, cluster=self, execution=Fakes(), compiler=compiler)
        for text in SETUP:
            self.run(text)
        self.add_partition("b", 0)
        self.refresh("r")

    def _count(self, text: str, **arguments: Any) -> list[CompiledStatement]:
        self.compilations += 1
        return compile_text(text, **arguments)

    def connect(self, user: str = "crate") -> Session:
        return Session(self._services, user=user, aborts_transactions=False)

    def compile_anew(self, text: str, view: SessionView, types: tuple[Any, ...] = ()) -> CompiledStatement:
        """Compile without any cache. The analyzed rollups are not shared with another folding function."""
        return compile_text(
            text,
            parameter_types=types,
            session=replace(view, target=make_target(self.level)),
            state=self.state,
            handler_id=self.node_id,
            fold=lambda expressions: fold(expressions),
            new_id=lambda: f"id-{next(self._ids)}",
            estimates=self.counts.rows,
            busy_nodes=self.counts.busy_nodes,
        )[0]

    def publish(self, state: ClusterState) -> None:
        self.state = replace(state, version=self.state.version + 1)

    def submit(self, command: commands.Command) -> None:
        self.publish(finish_recoveries(apply(self.state, command)))

    def run(self, text: str) -> None:
        """Apply a DDL statement. A new materialized view is filled at once."""
        plan: Any = self.compile_anew(text, SessionView()).plan
        if not hasattr(plan, "command"):
            raise UnsupportedFeature("The statement is more than one command")
        self.submit(plan.command)
        if isinstance(plan.command, commands.CreateTable) and (table := plan.command.definition).materialized:
            self.refresh(table.name.name, table.name.schema)

    def _find(self, name: str, schema: str = "doc") -> Any:
        if (table := self.state.table(RelationName(schema, name))) is None:
            raise UnsupportedFeature("There is no such table")
        return table.definition

    def add_partition(self, name: str, day: int) -> None:
        if (table := self._find(name)).partitioned_by:
            new = commands.NewPartition(f"id-{next(self._ids)}", (str(day * DAY),))
            self.submit(commands.CreatePartitions(table_uuid=table.uuid, partitions=(new,)))

    def drop_partition(self, name: str) -> None:
        if (table := self._find(name)).partitioned_by:
            oldest = tuple(tables_with_shards(self.state, table.uuid))[:1]
            self.submit(commands.DropPartitions(table_uuid=table.uuid, partitions=oldest))

    def refresh(self, name: str, schema: str = "doc", *, error: str = "", **changes: Any) -> None:
        """Begin and end a refresh of a rollup that has replaced one bucket."""
        self.step_refresh(name, schema)
        self.step_refresh(name, schema, error=error, **changes)

    def step_refresh(self, name: str, schema: str = "doc", *, error: str = "", **changes: Any) -> None:
        """Begin a refresh of a rollup, or end the one that is running."""
        view, now_ms = self._find(name, schema), self.state.version * 300
        if view.rollup is None:
            return
        if (claim := view.materialized.claim) is None:
            claim = RefreshClaim(id=f"id-{next(self._ids)}", process_id="n1", started_ms=now_ms)
            self.submit(commands.BeginRefresh(view_oid=view.oid, claim=claim))
            return
        rollup, started = describe_rollup(view, self.state, fold), view.rollup.for_attempt(1)
        bucket = ((now_ms % 5 * DAY, 6 * DAY),)
        sources = tables_with_shards(self.state, rollup.levels[0].groups.scan.table_uuid)
        progress = replace(
            started,
            generation=started.started,
            aborted=started.failed_generations,
            replaced=started.replaced[-1:],
            fingerprint=rollup.fingerprint,
            marks={shard_key(uuid, 0): ShardMark(now_ms, 1, now_ms, bucket) for uuid in sources},
            **changes,
        ).with_replaced(bucket, now_ms)
        self.submit(
            commands.EndRefresh(view_oid=view.oid, claim_id=claim.id, ended_ms=now_ms, progress=progress, error=error)
        )

    def resize(self, name: str, rows: int, schema: str = "doc") -> None:
        """Change a table's estimated size, as ``RowCounts`` does."""
        uuid = self._find(name, schema).uuid
        self.counts.version += 1
        self.counts.rows[uuid], self.counts.table_versions[uuid] = rows, self.counts.version

    def switch_busy_node(self) -> None:
        self.counts.version += 1
        self.counts.busy_nodes ^= {"n2"}

    def switch_master(self) -> None:
        self.state = replace(self.state, master_id=None if self.state.master_id else "n1")

    def switch_node(self) -> None:
        self.publish(replace(self.state, nodes={"n1": NODES["n1"]} if "n2" in self.state.nodes else NODES))

    def switch_level(self) -> None:
        self.level = PROTOCOL_LEVEL if self.level < PROTOCOL_LEVEL else 5
        self.publish(self.state)

    def reuses(self, text: str, user: str = "crate") -> bool:
        """Return True if the text is not compiled. Its statement must be that of a new compilation."""
        before, compiled = self.compilations, trio.run(_compile_with_literals, self.connect(user), text)
        assert _describe(compiled) == _describe(self.compile_anew(text, SessionView(user=user)))
        return self.compilations == before


def _describe(compiled: CompiledStatement) -> object:
    """Return what has to be equal in two statements. A template may estimate another number of groups."""

    def clean(value: Any) -> Any:
        if isinstance(value, dict):
            return {name: clean(part) for name, part in value.items() if name not in ("likely_rows", "path_notes")}
        return [clean(part) for part in value] if isinstance(value, list | tuple) else value

    return clean(msgspec.to_builtins(replace(compiled, is_described=False), enc_hook=repr))


async def _outcome(compile_statement: Callable[[], Awaitable[CompiledStatement] | CompiledStatement]) -> object:
    try:
        found = compile_statement()
        return _describe(found if isinstance(found, CompiledStatement) else await found)
    except CrateError as error:
        return error.message


async def _compile_with_literals(session: Session, text: str) -> CompiledStatement:
    return with_literals(await session.compile(text), session.services.cluster.state)


def _draw_change(node: Node, chance: Random, sessions: list[Session]) -> tuple[str, Callable[[], None]]:
    """Return the description of a random change, and the function that makes it."""
    name, schema = chance.choice(NAMES), chance.choice(("doc", "doc", "other"))
    if chance.random() < 0.6:
        text = chance.choice(CHANGES).format(
            s=schema,
            t=name,
            u=chance.choice(NAMES),
            n=chance.randrange(100),
            bit=chance.randrange(2),
            day=chance.randrange(3) * DAY,
            rarely=chance.random() < 0.3,
            privilege=chance.choice(("DQL", "DML", "ALL")),
            securable=chance.choice((f"SCHEMA {schema}", f"TABLE {schema}.{name}", f"VIEW {schema}.{name}")),
            role=chance.choice(("ann", "staff")),
        )
        return text, lambda: node.run(text)
    changes = (
        {"error": "lost"},
        {"has_expired_rows": True},
        {"pending": ((0, DAY),)},
        {"shown_from": chance.randrange(3) * DAY},
        {"removed": ((1, DAY),)},
    )
    function, arguments, options = chance.choice(
        [
            *[(node.step_refresh, (chance.choice("rrq"),), {})] * 6,
            *[(node.refresh, (chance.choice("rq"),), chance.choice(changes))] * 2,
            *[(node.add_partition, (chance.choice(("b", name)), chance.randrange(3)), {})] * 2,
            (node.drop_partition, ("b",), {}),
            (node.resize, (name, 10 ** chance.randrange(9)), {}),
            (chance.choice(sessions).settings.set, ("search_path", chance.choice(("doc", "other, doc"))), {}),
            (chance.choice((node.switch_busy_node, node.switch_master, node.switch_node, node.switch_level)), (), {}),
        ]
    )
    return f"{function.__name__}{arguments} {options}", lambda: function(*arguments, **options)


@pytest.mark.parametrize("seed", range(effort.choose(short=3, long=300)))
def test_cached_templated_and_prepared_statements_equal_new_compilations(seed: int) -> None:
    """A history that soon makes most statements fail has few plans to reuse, so a second one follows it."""
    chance = Random(seed)
    assert _check_history(chance) > 1 or _check_history(chance) > 1


def _check_history(chance: Random) -> float:
    """Compare the statements after each of some random changes. Return the mean number of plans that survive one."""
    node, history, reused = Node(), list[str](), Counter[str]()
    sessions = [node.connect("crate"), node.connect("ann")]
    sessions[1].settings.set("search_path", "other, doc")
    kinds = ("cached", "templated", "prepared")
    forms = [
        form.format(t=chance.choice(NAMES), u=chance.choice(NAMES), n="{}") for form in chance.sample(STATEMENTS, 6)
    ]
    forms += [STATEMENTS[2].format(t=name, n="{}") for name in "brb"]
    uses = list(zip(forms, itertools.cycle(kinds), itertools.cycle(sessions)))
    prepared = {form: PreparedStatement("", form.format("$1"), (INT4_OID,)) for form in forms}
    planned_counts = dict.fromkeys(forms, 0)

    async def check(form: str, kind: str, session: Session) -> None:
        text = form.format({"cached": 7, "templated": chance.randrange(10**6), "prepared": "$1"}[kind])
        view, before = SessionView(user=session.user, search_path=session.settings.search_path), node.compilations
        if kind == "prepared":
            # A prepared statement looks at the sizes and the master only when the state has another version.
            if planned_counts[form] != (current := (node.counts.version, node.state.master_id)):
                node.publish(node.state)
            planned_counts[form] = current
            found = await _outcome(lambda: prepared[form].prepare(session))
            if found == "cached plan must not change result type":
                prepared[form] = PreparedStatement("", text, (INT4_OID,))
                found = await _outcome(lambda: prepared[form].prepare(session))
        else:
            found = await _outcome(lambda: _compile_with_literals(session, text))
        expected = await _outcome(lambda: node.compile_anew(text, view, (INTEGER,) if kind == "prepared" else ()))
        assert found == expected, "\n".join((*history, f"{kind} as {session.user}: {text}"))
        reused[kind] += node.compilations == before

    async def main() -> None:
        while len(history) < 30:
            description, change = _draw_change(node, chance, sessions)
            try:
                change()
            except CrateError:
                continue
            history.append(description)
            for use in uses:
                await check(*use)

    trio.run(main)
    return reused.total() / len(history)


UNRELATED = (
    f"CREATE TABLE doc.new {PARTITIONED}",
    f"CREATE TABLE other.a {PLAIN}",
    "ALTER TABLE doc.c ADD COLUMN x text",
    f"CREATE MATERIALIZED VIEW doc.of_c {HOURLY.format('doc.c')}",
    "DROP TABLE doc.c CASCADE",
    "CREATE VIEW doc.second AS SELECT * FROM doc.a",
    f"CREATE FOREIGN TABLE doc.remote {COLUMNS}) SERVER far",
    "CREATE FUNCTION doc.g(int) RETURNS int LANGUAGE python AS 'def g(x): return x'",
    "CREATE SCHEMA third",
    "CREATE USER bob",
    "GRANT DQL TO bob",
)
OWN = (
    "SELECT f(v) FROM w WHERE id = 1",
    "SELECT sum(v) FROM a",
    "SELECT date_trunc('day', ts), sum(v) FROM b GROUP BY 1",
    "SELECT * FROM r",
    "INSERT INTO a (id) SELECT id FROM r",
    "INSERT INTO b (id, ts) VALUES (1, 0)",
    "UPDATE a SET v = 2 WHERE id = 1",
)


def test_plans_outlive_the_changes_of_other_things() -> None:
    node = Node()
    assert not any(node.reuses(text, "ann") for text in OWN)
    node.resize("c", 10**6)
    for change in UNRELATED:
        node.run(change)
        assert [text for text in OWN if not node.reuses(text, "ann")] == [], change


def test_plans_templates_and_analyses_outlive_the_refreshes_of_their_own_rollups() -> None:
    node = Node()
    node.run(f"CREATE MATERIALIZED VIEW doc.q {DAILY.format('doc.r')}")
    forms = [STATEMENTS[2].format(t=name, n="{}") for name in "brq"]
    for text in (*OWN, *(form.format(number) for form in forms for number in (1, 2))):
        node.reuses(text)
    for number in range(3, 9):
        misses = COUNTERS[CacheName.ROLLUP_QUERIES].misses
        node.step_refresh("rq"[number % 2])
        assert describe_rollup(node._find("q"), node.state, fold).lower.table is node._find("r")
        assert COUNTERS[CacheName.ROLLUP_QUERIES].misses == misses
        assert all(node.reuses(text) for text in (*OWN, *(form.format(number) for form in forms)))
    assert trio.run(node.connect().compile, forms[0].format(9)).plan.rollups


def test_a_prepared_statement_keeps_its_plan_and_with_it_what_execution_has_prepared() -> None:
    node = Node()
    session, statement = node.connect(), PreparedStatement("", "SELECT v FROM a WHERE id = $1", ())
    first = trio.run(statement.prepare, session)
    node.refresh("r")
    again = trio.run(statement.prepare, session)
    assert (again.plan is first.plan, again.state_version) == (True, node.state.version)


@pytest.mark.parametrize(
    ("read", "holds"),
    [
        (lambda state: state.tables.get("unknown"), True),
        (lambda state: (state.views, state.setting("x"), "ann" in state.roles), True),
        (lambda state: state.table(RelationName("doc", "a")), True),
        (lambda state: state.table(RelationName("doc", "new")), False),
        (lambda state: state.next_oid, False),
        (lambda state: [*state.tables.values()], False),
        (lambda state: {**state.tables}, False),
        (lambda state: len(state.roles), False),
        (lambda state: state.server("unknown"), False),
        (get_whole_state, False),
    ],
)
def test_every_way_to_read_the_state_is_recorded(read: Callable[[ClusterState], object], holds: bool) -> None:
    node = Node()
    outer = StateRecorder(node.state)
    with contextlib.suppress(CrateError):
        read((inner := StateRecorder(outer.state)).state)
    node.run(UNRELATED[0])
    assert [one.list_reads().hold_in(node.state) for one in (inner, outer)] == [holds, holds]


@pytest.mark.parametrize(
    ("text", "change"),
    [
        ("SELECT v FROM a", f"CREATE TABLE other.a {PLAIN}"),
        ("SELECT v FROM w", "CREATE OR REPLACE VIEW doc.w AS SELECT * FROM doc.c"),
        ("SELECT f(1 + v) FROM a", f"CREATE FUNCTION other.f{FUNCTION.format('bigint')}"),
        ("SELECT 'sad'::mood", "CREATE TYPE other.mood AS ENUM ('glad', 'sad')"),
        ("SELECT date_trunc('day', ts), sum(v) FROM c GROUP BY 1", f"CREATE MATERIALIZED VIEW x {HOURLY.format('c')}"),
    ],
)
def test_a_plan_is_outdated_by_what_it_would_now_find(text: str, change: str) -> None:
    node = Node()
    session = node.connect()
    session.settings.set("search_path", "other, doc")
    first = trio.run(session.compile, text)
    node.run(change)
    again = trio.run(session.compile, text)
    assert (
        first.plan != again.plan == node.compile_anew(text, SessionView(search_path=session.settings.search_path)).plan
    )


@pytest.mark.parametrize(
    ("table", "replicated", "compilations"),
    [("a", "c", 1), ("a", "a", 2), ("b", "c", 1), ("b", "b PARTITION (day = 0)", 2)],
)
def test_a_busy_node_outdates_only_the_plans_that_could_avoid_it(table: str, replicated: str, compilations: int):
    node = Node()
    node.run(f"ALTER TABLE {table} SET (number_of_replicas = 0)")
    node.run(f"ALTER TABLE {replicated} SET (number_of_replicas = 1)")
    session, text = node.connect(), f"SELECT v FROM {table}"
    trio.run(session.compile, text)
    node.switch_busy_node()
    assert trio.run(session.compile, text).plan == node.compile_anew(text, SessionView()).plan
    assert node.compilations == compilations


def test_a_table_that_grows_outdates_only_the_plans_that_were_chosen_by_its_size() -> None:
    node = Node()
    node.switch_node()
    node.run('CREATE TABLE prometheus.samples ("time" TIMESTAMPTZ, metric TEXT, labels OBJECT, value DOUBLE)')
    unaffected = (
        "SELECT * FROM promql('sum(rate(a[1m])) / sum(b)')",
        "INSERT INTO prometheus.samples (value) VALUES (1)",
    )
    join = "SELECT x.metric FROM prometheus.samples x JOIN prometheus.samples y ON x.value = y.value"
    node.resize("samples", 10, "prometheus")
    assert not any(map(node.reuses, (*unaffected, join)))
    node.resize("samples", 10**8, "prometheus")
    assert all(map(node.reuses, unaffected))
    assert not node.reuses(join)


def test_on_a_cluster_the_panel_of_a_host_is_a_small_query_however_large_its_tables_grow() -> None:
    node = Node()
    node.run('CREATE TABLE prometheus.samples ("time" TIMESTAMPTZ, metric TEXT, labels OBJECT, value DOUBLE)')
    node.run('CREATE TABLE otel.metrics ("time" TIMESTAMPTZ, metric TEXT, kind TEXT) WITH (number_of_replicas = 0)')
    panel = "SELECT * FROM promql('rate(a{instance=$1}[1m])', label_values => ['web1'])"
    overview = """SELECT * FROM promql('count({job="node"})')"""
    reused = []
    for rows in (10, 10**8):
        node.resize("samples", rows, "prometheus")
        node.resize("metrics", rows, "otel")
        reused.append([node.reuses(text) for text in (panel, overview)])
    assert reused == [[False, False], [True, False]]
    plans = [node.compile_anew(text, SessionView()).plan for text in (panel, overview)]
    assert [plan.phases[0].output.is_small for plan in plans] == [True, False]
