"""``python -m tests.fuzz.smith``: sends the statements of Debian's SQLsmith to a node, and looks for internal errors.

SQLsmith builds statements from the catalogs of a PostgreSQL server. That server gets the same tables as the node, and
shows only the functions and operators for the types that cratepy has. Most statements are still refused, which is
fine. A failure is an internal error, a node that ends, or a statement that ignores its timeout.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from typing import Final

import psycopg

from cratepy.functions import registry
from cratepy.model.settings.session_settings import CRATEDB, POSTGRES
from tests.fuzz.databases import TABLE_SETTINGS, Database, Refused
from tests.fuzz.servers import ORDINARY, Servers, postgres_dsn
from tests.nightly.progress import report_progress

#: The type and some values of each column.
_COLUMNS: Final = {
    "small": ("SMALLINT", "0", "-32768", "7"),
    "whole": ("INTEGER", "0", "-1", "2147483647", "3"),
    "big": ("BIGINT", "1", "-9223372036854775807", "12"),
    "price": ("NUMERIC(9, 2)", "0", "-1.5", "9999999.99"),
    "share": ("REAL", "0.5", "'NaN'", "-3e38"),
    "ratio": ("DOUBLE PRECISION", "0", "'Infinity'", "2.25", "1e-300"),
    "label": ("TEXT", "''", "'a,b'", "'é%('", "'12'", "'day'", "'UTC'"),
    "yes": ("BOOLEAN", "TRUE", "FALSE"),
    "day": ("DATE", "'2024-02-29'", "'0001-01-01'"),
    "moment": ("TIMESTAMP", "'1969-12-31 23:59:59.999'", "'9999-12-31'"),
    "instant": ("TIMESTAMPTZ", "'2024-03-31 01:30:00+00'", "'1970-01-01 00:00:00+00'"),
    "span": ("INTERVAL", "'0 seconds'", "'1 month 2 days'", "'-36 hours'"),
    "numbers": ("INTEGER[]", "'{}'", "'{1,NULL,3}'"),
    "labels": ("TEXT[]", "'{}'", "'{a,b}'"),
    "document": ("JSONB", "'{}'", """'{"a": [1, null], "b": {"c": "d"}}'"""),
}
_TABLES: Final = {"few": 2, "more": 7, "empty": 0}
#: The types of the functions and operators that SQLsmith may use.
_TYPES: Final = """'{int2, int4, int8, numeric, float4, float8, text, bool, date, timestamp, timestamptz, interval,
    time, bytea, json, jsonb, _int4, _text, anyarray, anyelement, anynonarray, anycompatible, anycompatiblearray}'
    ::regtype[]::oid[]"""
#: SQLsmith's own queries of the catalogs compare these.
_CATALOG_TYPES: Final = """'{oid, name, "char", int2vector, oidvector}'::regtype[]::oid[]"""
#: These wait, or change the session.
_SKIPPED_FUNCTIONS: Final = frozenset({"pg_sleep", "set_config", "pg_cancel_backend", "pg_terminate_backend"})
_TIMEOUT_S, _HUNG_S = 2, 60
#: The tables are filled again after so many statements, of which some are writes.
_STATEMENTS_PER_FILL: Final = 300
_PROGRESS_EVERY: Final = 5_000


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.smith", description=__doc__)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--seconds", type=float, default=1_800)
    parser.add_argument("--compatibility", choices=(CRATEDB, POSTGRES), default=POSTGRES)
    parser.add_argument("--nodes", type=int, default=1)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    outcomes: Counter[str] = Counter()
    shortest: dict[str, str] = {}
    with postgres_dsn() as dsn:
        if dsn is None:
            return print("SQLsmith needs PostgreSQL: apt-get install -y postgresql sqlsmith") or 1
        servers = Servers(dsn, name="smith", nodes=options.nodes, ours=None, compatibility=options.compatibility)
        with contextlib.closing(servers), _generate(_prepare_catalogs(servers), options.seed) as statements:
            ours, end = _connect(servers), time.monotonic() + options.seconds
            for number, statement in enumerate(itertools.takewhile(lambda _: time.monotonic() < end, statements)):
                if number % _STATEMENTS_PER_FILL == 0:
                    _fill(ours)
                if number % _PROGRESS_EVERY == 0:
                    print(f"{number:,} statements, {outcomes['answered']:,} answered", flush=True)
                outcome, is_failure = _run(ours, statement)
                outcomes[outcome] += 1
                if is_failure and (outcome not in shortest or len(statement) < len(shortest[outcome])):
                    print(f"\nStatement {number}: {outcome}\n{statement}\n", flush=True)
                    shortest[outcome] = statement
                if ours.connection.closed:
                    print("\n".join(servers.list_log_tails()))
                    break
    report_progress(outcomes.total(), "statements")
    print("\n".join(f"{count:9,} {outcome}" for outcome, count in outcomes.most_common(30)))
    failed = sum(outcomes[outcome] for outcome in shortest)
    print(
        f"{outcomes.total():,} statements from seed {options.seed}, {outcomes['answered']:,} answered; {failed} failed"
    )
    return 1 if failed or not outcomes["answered"] else 0


def _run(ours: Database, statement: str) -> tuple[str, bool]:
    """Return what became of a statement, and whether that is a failure."""
    started = time.monotonic()
    try:
        with ours.refusals():
            # The rows are not converted, because Python's types cannot hold all values.
            ours.connection.execute(statement, prepare=False)
        outcome = "answered"
    except psycopg.OperationalError:
        return "the node ends the connection", True
    except Refused as error:
        outcome = re.sub(r"\d+", "N", str(error).partition("\n")[0])[:120]
    if time.monotonic() - started > _HUNG_S:
        return "the statement ignores its timeout", True
    return outcome, outcome.startswith("internal error")


def _connect(servers: Servers) -> Database:
    ours = servers.connect(ORDINARY, name="cratepy", schema="public")
    _create_tables(ours, f" CLUSTERED INTO 2 SHARDS WITH ({TABLE_SETTINGS.format(0)})")
    ours.do(f"SET statement_timeout = '{_TIMEOUT_S}s'")
    return ours


def _create_tables(database: Database, more: str = "") -> None:
    columns = ", ".join(f"{name} {declared}" for name, (declared, *_) in _COLUMNS.items())
    for name in _TABLES:
        database.do(f"CREATE TABLE public.{name} ({columns}){more}")


def _fill(ours: Database) -> None:
    choices = [(*values, "NULL") for _, *values in _COLUMNS.values()]
    ours.do("SET statement_timeout = '60s'")
    ours.refresh(*_TABLES)
    for name, count in _TABLES.items():
        ours.do(f"DELETE FROM {name}")
        if rows := [f"({', '.join(values[row % len(values)] for values in choices)})" for row in range(count)]:
            ours.do(f"INSERT INTO {name} VALUES {', '.join(rows)}")
    ours.refresh(*_TABLES)
    ours.do(f"SET statement_timeout = '{_TIMEOUT_S}s'")


def _prepare_catalogs(servers: Servers) -> str:
    """Return the address of a database in which SQLsmith finds only what cratepy may have."""
    postgres = servers.connect_postgres("catalogs")
    assert postgres is not None
    _create_tables(postgres)
    names = ", ".join(f"'{name}'" for name in sorted(set(registry.function_names()) - _SKIPPED_FUNCTIONS))
    # SQLsmith takes no table from this schema, and its search path finds the view before the real catalog.
    postgres.do(
        "CREATE VIEW information_schema.pg_proc AS SELECT * FROM pg_catalog.pg_proc "
        f"WHERE proname IN ({names}) AND proargtypes::oid[] || prorettype <@ {_TYPES}"
    )
    postgres.do(f"DELETE FROM pg_operator WHERE NOT ARRAY[oprleft, oprright] <@ ({_TYPES} || {_CATALOG_TYPES})")
    info = postgres.connection.info
    address = f"host={info.host} port={info.port} user={info.user} dbname={info.dbname}"
    return f"{address} options='-c search_path=information_schema,pg_catalog'"


@contextlib.contextmanager
def _generate(dsn: str, seed: int) -> Iterator[Iterator[str]]:
    """Yield SQLsmith's endless statements."""
    command = ["sqlsmith", "--dry-run", "--exclude-catalog", f"--seed={seed}", f"--target={dsn}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:

        def split() -> Iterator[str]:
            lines = []
            for line in process.stdout or ():
                lines.append(line)
                if line.rstrip().endswith(";"):
                    yield " ".join("".join(lines).split())
                    lines.clear()

        try:
            yield split()
        finally:
            process.kill()


if __name__ == "__main__":
    sys.exit(main())
