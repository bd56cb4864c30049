"""The grammar "scalars": compares expressions with PostgreSQL without a node and without the engine.

The parser, the analyzer, constant folding and the evaluator of single rows run in this process. Each seed is one SELECT
of many expressions over a dozen rows, so that PostgreSQL is asked once for all of them.
"""

from __future__ import annotations

import random
import traceback
from collections import Counter
from collections.abc import Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any, Final
from zoneinfo import ZoneInfo

from msgspec.structs import replace

from cratepy.cluster.metadata.commands import apply
from cratepy.errors import CrateError
from cratepy.execution.engine.constants import fold
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Project, Scan
from cratepy.model.settings.access_paths import CLOSED_PATHS, AccessPath, PlanningScope
from cratepy.model.settings.session_settings import COMPATIBILITY, POSTGRES, POSTGRES_DEFAULTS, TIME_ZONE
from cratepy.sql.analyze.analyzer import analyze
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.parse.parser import parse
from cratepy.sql.plan.rules.constants import fold_constants
from cratepy.sql.session_view import SessionView
from cratepy.types import intervals
from cratepy.types.arrow import from_arrow, to_arrow
from cratepy.types.data_types import DataType, TypeKind
from tests.fuzz import tables, times
from tests.fuzz.comparing import Comparison, Failure
from tests.fuzz.databases import Refused, Rows, comparable
from tests.fuzz.expressions import Expressions, Scope
from tests.fuzz.marks import plain, written_for
from tests.fuzz.postgres_meanings import DifferingExpressions
from tests.fuzz.report import STATEMENTS
from tests.fuzz.servers import Servers
from tests.sql.analyze.helpers import EMPTY, analysis

EXPRESSIONS_PER_SEED: Final = 20
_DEPTHS: Final = (1, 2, 2, 3)
#: Every so many sets of tables have the table and the expressions of the grammar "time".
_TIME_EVERY: Final = 4
_SCOPE: Final = Scope(tuple((kind, f"t1.{name}") for name, (kind, _) in tables.COLUMNS.items()), has_subqueries=False)
_EPOCH: Final = datetime(1970, 1, 1)


class Evaluator:
    """Stands in for a session of cratepy with one table, and answers a SELECT of expressions over all of its rows."""

    name = "cratepy's evaluator"

    def __init__(self, create: str, insert: str, *, zone: str, is_postgres: bool) -> None:
        settings = {TIME_ZONE: zone} | ({COMPATIBILITY: POSTGRES, **POSTGRES_DEFAULTS} if is_postgres else {})
        self._session, self._zone, self._is_postgres = SessionView(settings=settings), ZoneInfo(zone), is_postgres
        self._context = StatementContext(job_id="", handler_id="", user="crate", text="", now_ms=0, settings=settings)
        command = analysis(create, EMPTY, session=self._session).statement.plan.command
        self._state = apply(EMPTY, replace(command, definition=replace(command.definition, uuid="table")))
        plan = self._analyze(insert).plan
        rows = [[evaluate_expression(one, {}, self._context) for one in row] for row in plan.rows]
        self._rows = [dict(zip(plan.targets, row, strict=True)) for row in rows]

    def read(self, sql: str) -> Rows:
        """Return the rows of a query. Raise Refused on an error, as a session does also for an internal one."""
        try:
            return self._evaluate(written_for(sql, is_ours=not self._is_postgres))
        except CrateError as error:
            raise Refused(str(error)) from None
        except Exception as error:
            raise Refused(f"internal error: {error!r}\n{traceback.format_exc(limit=-3)}") from None

    def _analyze(self, sql: str) -> Any:
        (parsed,) = parse(sql, PlanningScope({CLOSED_PATHS: AccessPath.LITERAL_ROWS}))
        catalog = CatalogView(self._state, self._session.search_path, self._session.user)
        return analyze(parsed, catalog, parameter_types=(), session=self._session, fold=fold, new_id=str).statement

    def _evaluate(self, sql: str) -> Rows:
        query = self._analyze(sql)
        relation = fold_constants(query.relation, fold)
        assert isinstance(relation, Project)
        assert isinstance(relation.child, Scan)
        rows = [{column.id: row[column.name] for column in relation.child.columns} for row in self._rows]
        columns = {}
        for item in relation.items:
            kind, values = (
                item.expression.type,
                [evaluate_expression(item.expression, row, self._context) for row in rows],
            )
            # A column rounds its values to the precision of its type.
            columns[item.id] = [comparable(self._decode(one, kind)) for one in from_arrow(to_arrow(values, kind), kind)]
        return list(zip(*(columns[column.id] for column in query.columns), strict=True))

    def _decode(self, value: Any, data_type: DataType) -> Any:
        """Convert a SQL value to the object that psycopg returns for it."""
        match None if value is None else data_type.kind:
            case TypeKind.NUMERIC:
                return Decimal(value)
            case TypeKind.TIMESTAMP:
                return _EPOCH + timedelta(microseconds=value * data_type.unit.micros)
            case TypeKind.TIMESTAMPTZ:
                time = _EPOCH + timedelta(microseconds=value * data_type.unit.micros)
                return self._zone.fromutc(time.replace(tzinfo=self._zone))
            case TypeKind.DATE:
                return (_EPOCH + timedelta(milliseconds=value)).date()
            case TypeKind.INTERVAL:
                months, days, micros = intervals.unpack(value)
                assert not months
                return timedelta(days=days, microseconds=micros)
        return value


class ScalarChecker:
    def __init__(self, servers: Servers, counts: Counter[str]) -> None:
        postgres = servers.connect_postgres("scalars")
        if postgres is None:
            raise SystemExit("The grammar scalars needs PostgreSQL: apt-get install -y postgresql")
        self.postgres, self.counts, self.is_postgres = postgres, counts, servers.is_postgres
        self._number: int | None = None

    def check(self, seed: int, grammar: str, *, shrinks: bool) -> Failure | None:
        """Generate the expressions for this seed and compare their values. Return the first failure, if any."""
        if (number := seed // tables.SEEDS_PER_TABLES) != self._number:
            self._fill(number)
        items, comparison = (
            generate_items(seed, is_postgres=self.is_postgres),
            Comparison(self.postgres, self.evaluator),
        )
        self.counts[STATEMENTS] += 1
        outcome: Counter[str] = Counter()
        if comparison.difference(select(items, number), outcome) is None and outcome["answers compared"]:
            self.counts["expressions compared"] += len(items)
            return None
        # One expression has spoiled the statement.
        for text in (select([item], number) for item in items):
            outcome.clear()
            difference = comparison.difference(text, outcome)
            self.counts["expressions compared" if outcome["answers compared"] else "expressions refused"] += 1
            if difference is not None:
                text, difference = comparison.shrink(text, difference) if shrinks else (text, difference)
                return Failure(seed, difference, plain(text), context=self._setup, is_shrunk=shrinks)
        return None

    def _fill(self, number: int) -> None:
        zone, create, insert = self._setup = define_table(number)
        for statement in (f"DROP TABLE IF EXISTS t1, {times.TABLE}", zone, create, insert):
            self.postgres.do(statement)
        self.evaluator = Evaluator(create, insert, zone=zone.split("'")[1], is_postgres=self.is_postgres)
        self._number = number


def _is_time(number: int) -> bool:
    return number % _TIME_EVERY == _TIME_EVERY - 1


def define_table(number: int) -> tuple[str, str, str]:
    """Return the statements that set the time zone, and that create and fill the table with this number."""
    if _is_time(number):
        name, zone, create = times.TABLE, times.setting(number)[0], times.CREATE
        rows = [row for _, row in times.random_rows(number)]
    else:
        name, zone, create, chance = "t1", "UTC", tables.create_statement("t1"), random.Random(number)
        rows = [tables.random_row(chance, key) for key in range(tables.ROWS_MAX)]
    return f"SET TIME ZONE '{zone}';", f"{create};", f"INSERT INTO {name} VALUES {', '.join(rows)};"


def generate_items(seed: int, *, is_postgres: bool) -> list[str]:
    chance, number = random.Random(seed), seed // tables.SEEDS_PER_TABLES
    if _is_time(number):
        queries = times.TimeQueries(chance, number, is_postgres)
        return [queries.expression() for _ in range(EXPRESSIONS_PER_SEED)]
    expressions = (DifferingExpressions if is_postgres and seed % 2 else Expressions)(chance, lambda *_: "")
    return [
        expressions.one(expressions.any_kind(), _SCOPE, chance.choice(_DEPTHS)) for _ in range(EXPRESSIONS_PER_SEED)
    ]


def select(items: Sequence[str], number: int) -> str:
    return f"SELECT id, {', '.join(items)} FROM {times.TABLE if _is_time(number) else 't1'}"
