"""Runs corpus records: creates a setup in its own schema, then checks its statements in several configurations."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import count

from cratepy.model.settings.access_paths import CLOSED_PATHS, AccessPath
from harness.processes import Node
from tests.corpus.answers import Answer, Rows, problem
from tests.corpus.clients import Client, connect
from tests.corpus.configurations import INDEX_PATHS, Configurations, Deployment, ProvingConfigurations, SessionOptions
from tests.corpus.records import Record
from tests.corpus.setups import in_one_partition, in_shards, rewrite_insert

_READS = re.compile(r"[(\s]*(select|with|values|table|show|explain)\b", re.IGNORECASE)
_WRITES = re.compile(r"\s*(insert|update|delete|copy|create\s+table\b.*\bas)\b", re.IGNORECASE | re.DOTALL)
_WRITES_IN_WITH = re.compile(r"\s*with\b.*\bas\s*\(\s*(insert|update|delete)\b", re.IGNORECASE | re.DOTALL)
#: Where the rows of a setup are when the records run. Merged segments are sorted and packed. With "both", the rows of
#: the last statement are buffered and the others are merged.
_STORAGE = ("segments", "buffer", "both", "merged")
#: Statements that neither create, rename nor drop a relation. SELECT INTO creates one.
_KEEPS_RELATIONS = re.compile(
    r"[(\s]*((select|with)(?!.*\binto\b)|values|insert|update|delete|refresh)\b", re.IGNORECASE | re.DOTALL
)
#: Statements that change session state. They are replayed on each session that is used, which is then discarded.
_SESSION_STATEMENT = re.compile(
    (
        r"\s*(set\s+(?!global)|reset\s+(?!global)|begin|start|commit|end|rollback|declare|fetch|move|close|prepare|"
        r"deallocate|discard)\b"
    ),
    re.IGNORECASE,
)
#: Queries that may tell where the rows are.
_SEES_TIERS = re.compile(r"\b(sys|information_schema|pg_catalog|explain|show)\b", re.IGNORECASE)
#: Setups and queries that would notice a further partition column: it joins the key, and is a part of the whole row.
_SEES_PARTITION_COLUMN = re.compile(
    r"\b(conflict|partitioned|natural|like\s+\w+\s*[,)]|_doc|_raw|_id|reg(class|type)|pg_\w+)\b"
    r"|(select|distinct|all|[,.)])\s*\*\s*(,|\)|from|ex|re)",
    re.IGNORECASE,
)
_PLAIN_SETUP = re.compile(r"\s*(create\s+(table|view|analyzer)|insert|update|delete|refresh|optimize)\b", re.IGNORECASE)
_OTHER_OBJECT = re.compile(r"\s*create\s+((?:analyzer|type|sequence)\s+\S+)", re.IGNORECASE)

#: The maximum number of queries in one group. They run sequentially, while other groups run concurrently.
GROUP_MAX = 20
#: The same if each query runs in hundreds of configurations. ``--seconds`` cannot end a group that has begun.
EVERY_WAY_GROUP_MAX = 3

#: What went wrong with each record, by its id.
Problems = dict[str, list[str]]


@dataclass(frozen=True)
class Numbered:
    """A record and its index in the corpus."""

    number: int
    record: Record


@dataclass(frozen=True)
class Group:
    """Either queries that share a setup, which is created once, or a single statement that changes something.

    ``number`` counts the groups of each kind. Together with the records' numbers, it selects their configurations.
    """

    number: int
    changes: bool
    records: tuple[Numbered, ...]


def groups(records: Iterable[Record], size_max: int = GROUP_MAX) -> list[Group]:
    """Group the records by setup, limiting the size of each group so that groups can run concurrently."""
    found: dict[object, list[Numbered]] = {}
    same: Counter[tuple[str, ...]] = Counter()
    for number, record in enumerate(records):
        if changes_something(record) or any(map(_SESSION_STATEMENT.match, (*record.setup, record.sql))):
            found[record.id] = [Numbered(number, record)]
        else:
            part = same[record.setup] // size_max
            same[record.setup] += 1
            found.setdefault((record.setup, part), []).append(Numbered(number, record))
    counts = {True: count(), False: count()}
    return [
        Group(next(counts[changes]), changes, tuple(members))
        for members in found.values()
        for changes in [changes_something(members[0].record)]
    ]


def changes_something(record: Record) -> bool:
    return _READS.match(record.sql) is None


def schema_of(group: Group) -> str:
    """Return the name of the schema in which the group's tables are created."""
    return "corpus_" + group.records[0].record.id.replace("-", "_")


class Sessions:
    """A pool of clients for a cluster's nodes, reused across records. Only one thread may use it."""

    def __init__(self, nodes: Sequence[Node], *, cold_repository: str = "") -> None:
        #: If there is one, queries are repeated after their tables' partitions have been moved there.
        self.cold_repository = cold_repository
        self._nodes = nodes
        self._clients: dict[tuple[int, SessionOptions], Client] = {}
        self._schemas: dict[int, str] = {}

    @contextmanager
    def client(self, place: int, ask: SessionOptions, schema: str, *, is_used_up: bool = False) -> Iterator[Client]:
        """Yield a session on the node with this index, set to the schema.

        With ``is_used_up`` it is closed afterwards.
        """
        key = (place % len(self._nodes), ask)
        client = None if is_used_up else self._clients.pop(key, None)
        if client is None:
            client = connect(self._nodes[key[0]], ask.protocol)
            if ask.closed:
                _execute_or_fail(client, f"SET {CLOSED_PATHS} = '{', '.join(ask.closed)}'")
        if self._schemas.get(id(client)) != schema:
            _execute_or_fail(client, f'SET search_path TO "{schema}"')
            self._schemas[id(client)] = schema
        try:
            yield client
        except BaseException:
            is_used_up = True
            raise
        finally:
            if is_used_up or key in self._clients:
                self._schemas.pop(id(client), None)
                client.close()
            else:
                self._clients[key] = client

    def close(self) -> None:
        for client in self._clients.values():
            client.close()
        self._clients.clear()


class SetupFailed(Exception):
    """A statement of the setup was refused."""


def run_group(group: Group, ways: Configurations, sessions: Mapping[int, Sessions]) -> Problems:
    """Run a group, and return the problems of each record. ``sessions`` is keyed by cluster size."""
    problems: Problems = {numbered.record.id: [] for numbered in group.records}
    for place in ways.places(group.number):
        _run_in_place(group, ways, place, sessions[place.nodes], problems)
        if sessions[place.nodes].cold_repository and place.nodes == 1 and (records := partition_setups(group)):
            run = _Run(place, sessions[place.nodes], records, problems, schema_of(group))
            run.ask_each(lambda number, place=place: ways.reads(number, place), is_only_cold=True)
    return problems


def partition_setups(group: Group) -> list[Numbered]:
    """Return the queries that mean the same if each table is one partition, with the setup that makes it so."""
    setup = group.records[0].record.setup
    partitioned = tuple(in_one_partition(setup))
    if group.changes or partitioned == setup or not all(map(_PLAIN_SETUP.match, setup)):
        return []
    return [
        Numbered(one.number, replace(one.record, setup=partitioned))
        for one in group.records
        if not any(map(_SEES_PARTITION_COLUMN.search, (*setup, one.record.sql)))
        and not _SEES_TIERS.search(one.record.sql)
    ]


def prove_paths(group: Group, sessions: Mapping[int, Sessions]) -> Problems:
    """Run a group in every step of closed paths, and also report the paths that its records claim but never took."""
    problems: Problems = {numbered.record.id: [] for numbered in group.records}
    taking_indexes = [numbered.number for numbered in group.records if set(numbered.record.takes) & set(INDEX_PATHS)]
    ways = ProvingConfigurations(frozenset(taking_indexes))
    texts = [*group.records[0].record.setup, *(one.record.sql for one in group.records)]
    notes: defaultdict[str, set[str]] = defaultdict(set)
    for place in ways.places(group.number):
        _run_in_place(group, ways, place, sessions[place.nodes], problems)
        with sessions[place.nodes].client(0, SessionOptions("http"), schema_of(group)) as client:
            logged = client.ask(
                "SELECT stmt, access_paths || declined_paths FROM sys.jobs_log WHERE stmt = ANY($1)", [texts]
            )
        assert isinstance(logged, Rows), logged
        for text, found in logged.rows:
            notes[text].update(found)
    for record in (one.record for one in group.records):
        for path in record.takes:
            # The query checks what a path of writes has stored.
            seen = notes[record.sql].union(*(notes[text] for text in record.setup if "writes" in path.serves))
            if path not in seen:
                problems[record.id].append(f"it never took {path}, but: {sorted(seen)}")
    return problems


def _run_in_place(
    group: Group, ways: Configurations, place: Deployment, sessions: Sessions, problems: Problems
) -> None:
    run = _Run(place, sessions, group.records, problems, schema_of(group))
    if group.changes:
        for ask in ways.writes(group.number, place):
            run.ask_each(lambda _, ask=ask: (ask,))
    else:
        run.ask_each(lambda number: ways.reads(number, place))


class _Run:
    """Runs a group's setup and records in one deployment."""

    def __init__(
        self, place: Deployment, sessions: Sessions, group: Sequence[Numbered], problems: Problems, schema: str
    ) -> None:
        self._place = place
        self._sessions = sessions
        self._group = group
        self._problems = problems
        first = group[0].record
        self._setup = first.setup
        self._schema = schema
        self._storage = _STORAGE[(group[0].number // 3 + place.nodes) % len(_STORAGE)]
        self._own = [sql for sql in first.setup if _SESSION_STATEMENT.match(sql)]
        self._is_used_up = bool(self._own) or _SESSION_STATEMENT.match(first.sql) is not None
        #: The name and the kind of each relation in the schema, or None if a statement may have changed them.
        self._relations: list[list[object]] | None = None

    def ask_each(self, asks: Callable[[int], Iterable[SessionOptions]], *, is_only_cold: bool = False) -> None:
        """Create the setup, check every record, and drop everything. Key lookups are checked before the refresh too."""
        with self._sessions.client(0, self._place.writer.ask, self._schema, is_used_up=bool(self._own)) as writer:
            try:
                self._set_up(writer)
                for one in self._group:
                    if _reads_by_key(writer, one.record):
                        open_ = [ask for ask in asks(one.number) if not self._closes_key_read(ask, one.record)]
                        self._ask(one.record, open_, ", before REFRESH")
                self._refresh(writer, builds_segments=self._storage in ("segments", "merged"))
                for one in () if is_only_cold else self._group:
                    self._ask(one.record, asks(one.number))
                asked = [one for one in self._group if not is_only_cold or self._keeps_its_answer(one.record)]
                if self._move_to_repository(writer):
                    for one in asked:
                        if not _SEES_TIERS.search(one.record.sql) and not _WRITES_IN_WITH.match(one.record.sql):
                            self._ask(one.record, asks(one.number), ", cold")
            except SetupFailed as failed:
                for found in self._problems.values():
                    found.append(f"[{self._place}] {failed}")
            finally:
                self._drop(writer)

    def _keeps_its_answer(self, record: Record) -> bool:
        """Return False if a query notices the added partition column, as one does that groups by the primary key."""
        with self._sessions.client(0, SessionOptions("http"), self._schema) as client:
            return problem(record, client.ask(record.sql, record.args)) is None

    def _move_to_repository(self, writer: Client) -> bool:
        """Make all partitions cold if the records only read them, and return True if there are any."""
        repository = self._sessions.cold_repository
        if not repository or changes_something(self._group[0].record) or self._is_used_up:
            return False
        if "partitioned" not in " ".join(self._setup).lower():
            return False
        with self._sessions.client(0, SessionOptions("http"), self._schema) as client:
            query = f"""SELECT table_name, "values" FROM sys.partition_tiers WHERE table_schema = '{self._schema}'"""
            partitions = _execute_or_fail(client, query)
        tables = self._list_relations(writer, "BASE TABLE")
        for name, values in partitions:
            assert isinstance(values, dict)
            if (table := f'"{self._schema}"."{name}"') in tables:
                where = ", ".join(f"{_quote_column(column)} = {_quote(value)}" for column, value in values.items())
                _execute_or_fail(writer, f"ALTER TABLE {table} PARTITION ({where}) MOVE TO REPOSITORY {repository}")
        return bool(partitions)

    def _closes_key_read(self, ask: SessionOptions, record: Record) -> bool:
        """Return True if a key lookup becomes a scan. A key inside an object is found only as a sub-column."""
        if AccessPath.KEY_READS in ask.closed or AccessPath.OBJECT_PARTS not in ask.closed:
            return AccessPath.KEY_READS in ask.closed
        with self._sessions.client(0, ask, self._schema) as client:
            return "['" in record.sql and not _reads_by_key(client, record)

    def _ask(self, record: Record, asks: Iterable[SessionOptions], note: str = "") -> None:
        self._forget_relations_changed_by(record.sql)
        for place, ask in enumerate(asks, 1):
            with self._sessions.client(place, ask, self._schema, is_used_up=self._is_used_up) as client:
                for sql in self._own:
                    _execute_or_fail(client, sql)
                wrong = problem(record, client.ask(record.sql, record.args))
                if wrong is not None:
                    self._problems[record.id].append(f"[{self._place}] {ask}{note}: {wrong}")

    def _set_up(self, writer: Client) -> None:
        """Run the setup, refreshing between statements so that each sees earlier writes. The last is not refreshed."""
        is_dynamic = "dynamic" in " ".join(self._setup).lower()
        has_written = False
        for sql in self._setup:
            if has_written:
                self._refresh(writer, builds_segments=self._storage != "buffer")
            self._forget_relations_changed_by(sql)
            for statement in rewrite_insert(
                in_shards(sql, self._place.shards), self._place.writer.form, is_dynamic=is_dynamic
            ):
                answer = writer.write(statement.sql, statement.rows) if statement.rows else writer.ask(statement.sql)
                if not isinstance(answer, Rows):
                    raise SetupFailed(f"{statement.sql}: {answer.message}")
            has_written = _WRITES.match(sql) is not None

    def _forget_relations_changed_by(self, sql: str) -> None:
        if not _KEEPS_RELATIONS.match(sql):
            self._relations = None

    def _list_relations(self, client: Client, kind: str) -> list[str]:
        """Return the names of the relations of a kind. Reading the catalog costs more than most records do."""
        if self._relations is None:
            sql = f"SELECT table_name, table_type FROM information_schema.tables WHERE table_schema = '{self._schema}'"
            self._relations = _execute_or_fail(client, sql)
        return [f'"{self._schema}"."{name}"' for name, found in self._relations if found == kind]

    def _refresh(self, writer: Client, *, builds_segments: bool) -> None:
        if tables := self._list_relations(writer, "BASE TABLE"):
            _execute_or_fail(writer, f"REFRESH TABLE {', '.join(tables)}")
            if builds_segments:
                options = f"only_expunge_deletes = {self._storage == 'segments'}, flush = false"
                _execute_or_fail(writer, f"OPTIMIZE TABLE {', '.join(tables)} WITH ({options})")

    def _drop(self, writer: Client) -> None:
        stored = self._list_relations(writer, "MATERIALIZED VIEW")
        drops = [f"DROP MATERIALIZED VIEW IF EXISTS {name} CASCADE" for name in stored]
        drops += [f"DROP VIEW {name}" for name in self._list_relations(writer, "VIEW")]
        drops += [f"DROP TABLE {name}" for name in self._list_relations(writer, "BASE TABLE")]
        texts = (*self._setup, self._group[0].record.sql)
        drops += [f"DROP {match[1]}" for text in reversed(texts) if (match := _OTHER_OBJECT.match(text))]
        for sql in drops:
            writer.ask(sql)


def _quote_column(column: str) -> str:
    name, bracket, keys = column.partition("[")
    return f'"{name}"{bracket}{keys}'


def _quote(value: object) -> str:
    if isinstance(value, str):
        return "'" + value.replace("'", "''") + "'"
    return "NULL" if value is None else str(value)


def _reads_by_key(client: Client, record: Record) -> bool:
    """Return True if the statement is planned as a primary key lookup, which sees unrefreshed rows."""
    if "primary key" not in " ".join(record.setup).lower() or not re.match(r"\s*select\b", record.sql, re.IGNORECASE):
        return False
    answer = client.ask(f"EXPLAIN {record.sql}", record.args)
    return isinstance(answer, Rows) and str(answer.rows[0][0]).startswith("Get[")


def _execute_or_fail(client: Client, sql: str) -> list[list[object]]:
    answer: Answer = client.ask(sql)
    if not isinstance(answer, Rows):
        raise SetupFailed(f"{sql}: {answer.message}")
    return answer.rows
