"""Sets up the servers, and compares each way of running a program with a plain loop of ``execute``.

The loop runs on PostgreSQL, or else on cratepy itself. These differences from PostgreSQL are accepted:

- A batch that fails keeps its earlier items, like the loop. PostgreSQL's own batch would undo them.
- A bulk request over HTTP goes on after a failed item, and calls an absent key an error, as CrateDB's does.
- If a read-only session also lacks the privilege for a write, either reason may be given.
"""

import contextlib
import logging
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

import psycopg

from harness.pgbouncer import pgbouncer
from tests.programs import clients
from tests.programs.generator import Program

#: The settings of a cluster for these programs, whose users have no passwords.
NODE_SETTINGS = ("auth.host_based.enabled=true", "auth.host_based.config.0.method=trust")
USERS = ("crate", "app", "report")
_STOCK = "(id int PRIMARY KEY, name text, amount int CHECK (amount < 1000000))"
_TABLES = {"shop.stock": _STOCK, "archive.stock": _STOCK, "shop.tags": "(name text, n int CHECK (n < 1000000))"}
_TABLES |= {
    "shop.members": "(id int PRIMARY KEY, name text, desk int UNIQUE NULLS NOT DISTINCT, visits int DEFAULT 0)",
    "shop.links": "(item int, name text, n int, CONSTRAINT one_link UNIQUE (item, name))",
}
#: The constraints of the members need one shard, and that of the links follows their routing.
_SHARDS = {"shop.members": "", "shop.links": " CLUSTERED BY (item) INTO 3 SHARDS"}
_ROLES = """
    CREATE ROLE reader; CREATE ROLE writer; CREATE ROLE stranger; CREATE USER app; CREATE USER report;
    GRANT reader, writer TO app, report;
    ALTER USER report SET default_transaction_read_only = on; ALTER USER report SET statement_timeout = 120000
"""
_GRANTS = """
    GRANT DQL ON SCHEMA shop, archive TO reader, writer, stranger; GRANT DML ON SCHEMA shop, archive TO writer;
    GRANT DDL ON SCHEMA shop TO app, report
"""
_POSTGRES_GRANTS = """
    GRANT USAGE ON SCHEMA shop, archive TO PUBLIC; GRANT SELECT ON ALL TABLES IN SCHEMA shop, archive TO PUBLIC;
    GRANT ALL ON ALL TABLES IN SCHEMA shop, archive TO writer; GRANT CREATE ON SCHEMA shop TO app, report;
    CREATE USER crate SUPERUSER; ALTER DATABASE shop SET search_path = shop;
    ALTER DATABASE shop SET synchronous_commit = off
"""

# psycopg logs the items that a failed pipeline has skipped.
logging.getLogger("psycopg").setLevel(logging.ERROR)


class Database:
    """The tables and users of the programs on one server. ``admin`` is a connection of its superuser."""

    def __init__(self, admin, *, is_postgres):
        self.admin = admin
        self.is_postgres = is_postgres
        admin.execute("CREATE SCHEMA shop; CREATE SCHEMA archive")
        for name, columns in _TABLES.items():
            shards = "" if is_postgres else _SHARDS.get(name, " CLUSTERED INTO 2 SHARDS")
            admin.execute(f"CREATE TABLE {name} {columns}{shards}")
        admin.execute("CREATE UNIQUE INDEX ON shop.members (lower(name)) WHERE visits < 3")
        admin.execute(_ROLES)
        admin.execute(_POSTGRES_GRANTS if is_postgres else _GRANTS)

    def run(self, client, program):
        """Return the outcomes of the program's steps, and then the rows of each table, which is left empty."""
        if not self.is_postgres:
            steps = (replace(step, text=step.text + step.own_clause) for step in program.steps)
            program = replace(program, steps=tuple(steps))
        outcomes = client(program)
        self._refresh()
        for name in _TABLES:
            rows = self.admin.execute(f"DELETE FROM {name} RETURNING *").fetchall()
            outcomes.append(clients.Outcome(sorted(rows, key=repr)))
        self._refresh()
        return outcomes

    def _refresh(self):
        if not self.is_postgres:
            self.admin.execute(f"REFRESH TABLE {', '.join(_TABLES)}")


@dataclass(frozen=True)
class Way:
    name: str
    client: Callable
    #: Leaves out what this way cannot express.
    adapt: Callable = lambda program: program


@dataclass(frozen=True)
class Difference:
    way: str
    #: The kind of the first step that differs.
    kind: str
    program: Program
    index: int
    found: clients.Outcome
    expected: clients.Outcome

    def __str__(self):
        program = self.program
        lines = [f"seed {program.seed} by {self.way}, as {program.user} with {program.options}: {self.kind}"]
        lines += [f"    {step.text}  {step.items}" for step in program.steps[: self.index + 1]]
        return "\n".join([*lines, f"  found    {self.found}", f"  expected {self.expected}"])


def _for_pool(program):
    return replace(program, options=())


def _for_transaction_pool(program):
    return replace(program, options=(), steps=tuple(step for step in program.steps if not step.changes_session))


def _for_http(program):
    return replace(program, options=(), stops_at_error=False)


def _list_ways(stack, cluster, *, has_pools):
    """Return the ways into a cluster, spread over its nodes."""
    first, second, third = (cluster.node(number) for number in range(3))
    ways = [
        Way("execute", partial(clients.run_loop, first.psql_port)),
        Way("executemany", partial(clients.run_batches, second.psql_port)),
        Way("pipelines", partial(clients.run_pipelines, third.psql_port)),
        Way("asyncpg's statements", partial(clients.run_asyncpg, first.psql_port, is_batched=False)),
        Way("asyncpg's batches", partial(clients.run_asyncpg, second.psql_port, is_batched=True)),
        Way("args", partial(clients.run_http, third.http_port, is_batched=False), _for_http),
        Way("bulk_args", partial(clients.run_http, first.http_port, is_batched=True), _for_http),
    ]
    if has_pools:
        port = stack.enter_context(pgbouncer(second.psql_port, USERS, mode="session", pool_size=1))
        ways.append(Way("a pool of sessions", partial(clients.run_batches, port, reconnects=True), _for_pool))
        port = stack.enter_context(pgbouncer(third.psql_port, USERS, mode="transaction", pool_size=3))
        client = partial(clients.run_batches, port, prepare_threshold=None)
        ways.append(Way("a pool of transactions", client, _for_transaction_pool))
    return ways


@contextlib.contextmanager
def comparing(cluster, postgres=None, *, has_pools=False):
    """Yield a function that runs a program in every way, and returns the first difference of each way."""
    with contextlib.ExitStack() as stack:
        admin = stack.enter_context(psycopg.connect(cluster.node(0).dsn, autocommit=True))
        reference = ours = Database(admin, is_postgres=False)
        if postgres is not None:
            with psycopg.connect(postgres.dsn, autocommit=True) as connection:
                connection.execute("CREATE DATABASE shop")
            admin = stack.enter_context(psycopg.connect(postgres.dsn, dbname="shop", autocommit=True))
            reference = Database(admin, is_postgres=True)
        run_reference = partial(reference.run, partial(clients.run_loop, admin.info.port))
        ways = _list_ways(stack, cluster, has_pools=has_pools)

        def compare(program):
            expected, differences = {}, []
            for way in ways:
                adapted = way.adapt(program)
                if adapted not in expected:
                    expected[adapted] = run_reference(adapted)
                differences += _find_differences(way, adapted, ours.run(way.client, adapted), expected[adapted])[:1]
            return differences

        yield compare


def _find_differences(way, program, found, expected):
    kinds = [*(step.kind for step in program.steps), *(f"the rows of {name}" for name in _TABLES)]
    is_read_only_reader = False
    differences = []
    for index, (kind, ours, theirs) in enumerate(zip(kinds, found, expected, strict=True)):
        if kind.startswith("state after"):
            user, _, _, _, read_only, _ = theirs.rows[0]
            is_read_only_reader = user in ("reader", "stranger") and read_only == "on"
        has_other_reason = is_read_only_reader and {*ours.sqlstates, *theirs.sqlstates} == {"25006", "42501"}
        if not ours.agrees_with(theirs) and not has_other_reason:
            differences.append(Difference(way.name, kind, program, index, ours, theirs))
    return differences
