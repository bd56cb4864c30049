"""Tests that UPDATE and DELETE of one row by key give the same result on the single-row path and the columnar path."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

from cratepy.errors import CrateError
from cratepy.execution.writes.single_changes import SingleRowChanges
from cratepy.model.plan.expressions import Column, Parameter
from cratepy.model.plan.plans import ConflictAction, StatementContext
from cratepy.model.plan.relations import Item
from cratepy.runtime.future import Future
from cratepy.storage.shard import Shard
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DATE,
    DOUBLE,
    INTEGER,
    REAL,
    SMALLINT,
    TEXT,
    TIMESTAMPTZ,
    DataType,
    array_of,
)
from tests.execution.writes.changing import by_key, delete, fill, update
from tests.execution.writes.fakes import (
    ID,
    Cluster,
    OutcomeCollector,
    call,
    column,
    context,
    literal,
    open_cluster,
    parameters_plan,
    table,
    values_plan,
)

SHORT_TEXT = DataType("text", length=5)
TYPES: dict[str, DataType] = {
    "t": TEXT, "v": SHORT_TEXT, "b": BOOLEAN, "s": SMALLINT, "i": INTEGER, "l": BIGINT, "r": REAL, "d": DOUBLE,
    "z": TIMESTAMPTZ, "day": DATE, "a": array_of(INTEGER), "q": TEXT,
}  # fmt: skip
WIDE = table(
    (ID, *(column(i + 2, name, kind, is_nullable=name != "q") for i, (name, kind) in enumerate(TYPES.items())))
)
ROW = ("old", "old", True, 1, 2, 3, 0.5, 0.25, 1_000, 86_400_000, [1, None], "q")
SOURCES = tuple(f"c{i + 1}" for i in range(len(TYPES) + 1))


class FastPathSwitch:
    """Counts the writes that took the single-row path, and can disable that path."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.is_open = True
        self.taken = 0
        for name in ("begin_change", "_delete"):
            monkeypatch.setattr(SingleRowChanges, name, self._wrapped(getattr(SingleRowChanges, name)))

    def _wrapped(self, method: Any) -> Any:
        def tried(singles: SingleRowChanges, *arguments: Any) -> Any:
            pending = method(singles, *arguments) if self.is_open else None
            self.taken += isinstance(pending, Future)
            return pending

        return tried


@pytest.fixture
def ways(monkeypatch: pytest.MonkeyPatch) -> FastPathSwitch:
    return FastPathSwitch(monkeypatch)


async def outcome(cluster: Cluster, plan: Any, given: StatementContext) -> Any:
    try:
        return (await cluster.first.writes.update(plan, given)).rowcount
    except CrateError as error:
        return type(error), error.message


VALUES = [
    None,
    "x",
    "",
    "é" * 5,
    "123456",
    "x" * 40_000,
    True,
    0,
    -1,
    2**15,
    2**31,
    2**63,
    1.5,
    float("inf"),
    86_400_001,
    [1],
    [None],
    [],
]


@pytest.mark.parametrize("name", TYPES)
@pytest.mark.parametrize("is_parameter", [True, False])
def test_a_value_has_the_same_outcome_on_both_paths(
    tmp_path: Path, ways: FastPathSwitch, name: str, *, is_parameter: bool
) -> None:
    kind = TYPES[name]

    async def main() -> None:
        async with open_cluster(tmp_path, WIDE) as cluster:
            rows = [(i, *ROW) for i in (1, 2)]
            await cluster.first.writes.insert(values_plan(rows, WIDE), context())
            for value in VALUES:
                if not is_parameter and not _is_of(value, kind):
                    continue  # the compiler never produces such a literal
                if type(value) is int and value >= 2**63 and kind is DOUBLE:
                    continue  # sessions convert integers to floats for double parameters
                expression = Parameter(0, kind) if is_parameter else literal(value, kind)
                outcomes = []
                for key in (1, 2):
                    ways.is_open = key == 1
                    outcomes.append(await outcome(cluster, update(by_key(key), (name, expression)), context(value)))
                assert outcomes[0] == outcomes[1], value
                first, second = cluster.rows(SOURCES)
                assert repr(first[1:]) == repr(second[1:]), value
            assert ways.taken

    trio.run(main)


def test_a_pending_change_is_written_and_reports_its_row_count(tmp_path: Path) -> None:
    definition = table((ID, column(2, "t", TEXT)))

    async def main() -> None:
        async with open_cluster(tmp_path, definition) as cluster:
            writes = cluster.first.writes
            await writes.insert(values_plan([(1, "a"), (2, "b")], definition), context())
            assignment = ("t", Parameter(0, TEXT))
            pending = [
                writes.write_nowait(update(by_key(1), assignment), context("new")),
                writes.write_nowait(update(by_key(3), assignment), context("new")),
                writes.write_nowait(delete(by_key(2)), context()),
                writes.write_nowait(delete(by_key(3)), context()),
            ]
            collector = OutcomeCollector(len(pending))
            for one in pending:
                assert one is not None
                one.when_complete(collector.record)
            with trio.fail_after(30):
                await collector.are_all.wait()
            assert sorted(collector.outcomes) == [0, 0, 1, 1]
            assert await trio.to_thread.run_sync(cluster.rows, ("c1", "c2")) == [(1, "new")]

    trio.run(main)


def _is_of(value: Any, kind: DataType) -> bool:
    """Return True if a literal of the type can have this value."""
    if value is None:
        return True
    if kind.kind == "array":
        return isinstance(value, list)
    if kind.kind == "boolean":
        return isinstance(value, bool)
    if kind.kind in ("real", "double precision"):
        return isinstance(value, float)
    if kind.kind == "text":
        return isinstance(value, str)
    bits = {"smallint": 15, "integer": 31}.get(kind.kind, 63)
    return type(value) is int and -(2**bits) <= value < 2**bits and (kind.kind != "date" or value % 86_400_000 == 0)


def test_the_fast_path_handles_existing_and_missing_rows(tmp_path: Path, ways: FastPathSwitch) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path) as cluster:
            await fill(cluster)
            writes = cluster.first.writes
            change = update(by_key(Parameter(0, INTEGER)), ("a", Parameter(1, TEXT)), ("n", literal(7, BIGINT)))
            assert (await writes.update(change, context(1, "x"))).rowcount == 1
            assert (await writes.update(change, context(99, "x"))).rowcount == 0
            cluster.rows()  # builds segments: row 2 is changed in a segment
            assert (await writes.update(change, context(2, None))).rowcount == 1
            removal = delete(by_key(Parameter(0, INTEGER)))
            assert (await writes.delete(removal, context(0))).rowcount == 1
            assert (await writes.delete(removal, context(0))).rowcount == 0
            assert ways.taken == 5
            assert (await writes.update(change, context(None, "x"))).rowcount == 0
            assert (await writes.update(change, context(0, "x"))).rowcount == 0
            assert cluster.rows() == [(1, "x", 7), (2, None, 7), (3, "v3", 3)]

    trio.run(main)


def test_a_remote_row_is_updated_on_the_general_path_and_deleted_with_one_request(
    tmp_path: Path, ways: FastPathSwitch
) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path, nodes=2, owners=("n2",)) as cluster:
            await fill(cluster)
            assert (await cluster.first.writes.update(update(by_key(1), ("a", literal("x", TEXT))), context())).rowcount
            assert (await cluster.first.writes.delete(delete(by_key(2)), context())).rowcount == 1
            assert ways.taken == 1
            assert cluster.rows() == [(0, "v0", 0), (1, "x", 1), (3, "v3", 3)]

    trio.run(main)


def test_an_update_that_loses_a_race_reads_the_row_again(
    tmp_path: Path, ways: FastPathSwitch, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another writer changes the row between the read and the write, and its change must not be undone."""
    read = Shard.get

    async def main() -> None:
        async with open_cluster(tmp_path) as cluster:
            await fill(cluster)
            stale = next(
                rows
                for s in cluster.first.store.shards()
                if (rows := read(s, ["1"], ["c1", "c2", "c3", "_seq_no", "_primary_term"]))[0]
            )
            writes = cluster.first.writes
            assert (await writes.update(update(by_key(1), ("n", literal(50, BIGINT))), context())).rowcount == 1
            seen: list[int] = []

            def old_once(*arguments: Any) -> Any:
                seen.append(1)
                return stale if len(seen) == 1 else read(*arguments)

            monkeypatch.setattr(Shard, "get", old_once)
            assert (await writes.update(update(by_key(1), ("a", literal("x", TEXT))), context())).rowcount == 1
            assert (ways.taken, len(seen)) == (2, 3), "the row is found again, and then read and written as a tuple"
            monkeypatch.setattr(Shard, "get", read)
            assert cluster.rows()[1] == (1, "x", 50)

    trio.run(main)


UPSERTS: dict[str, list[tuple[str, Any]]] = {
    "proposed": [("a", Column(-2, "a", TEXT)), ("n", Column(-3, "n", BIGINT))],
    "constants": [("a", Parameter(2, TEXT)), ("n", literal(9, BIGINT))],
    "its own": [("n", Column(3, "n", BIGINT))],
    "null": [("a", literal(None, TEXT))],
    "computed": [("n", call("op_+", BIGINT, Column(3, "n", BIGINT), Column(-3, "n", BIGINT)))],
}


@pytest.mark.parametrize("name", UPSERTS)
@pytest.mark.parametrize("needs_a", [False, True])
def test_an_upsert_has_the_same_outcome_on_both_paths(
    tmp_path: Path, ways: FastPathSwitch, name: str, *, needs_a: bool
) -> None:
    columns = (ID, column(2, "a", TEXT, is_nullable=not needs_a), column(3, "n", BIGINT))
    action = ConflictAction(assignments=tuple(Item(500 + i, *one) for i, one in enumerate(UPSERTS[name])))

    async def main() -> None:
        states = []
        for is_open in (True, False):
            ways.is_open = is_open
            async with open_cluster(tmp_path / str(is_open), table(columns)) as cluster:
                plan = parameters_plan(cluster.definition, ["id", "a"], conflict=action)
                outcomes = []
                for given in (
                    (1, "x", "p"),
                    (1, "y", "p"),
                    (1, "z", None),
                    (1, None, "q"),
                    (2, "x" * 40_000, "p"),
                    (2, "v", 7),
                ):
                    try:
                        outcomes.append((await cluster.first.writes.insert(plan, context(*given))).rowcount)
                    except CrateError as error:
                        outcomes.append((type(error), error.message))
                sources = ("_id", "_version", "c1", "c2", "c3")
                states.append((outcomes, cluster.rows(sources)))
        assert states[0] == states[1]
        assert ways.taken or name == "computed"

    trio.run(main)


def test_an_upsert_that_loses_a_race_takes_the_general_path(
    tmp_path: Path, ways: FastPathSwitch, monkeypatch: pytest.MonkeyPatch
) -> None:
    read = Shard.get
    action = ConflictAction(assignments=(Item(500, "a", Column(-2, "a", TEXT)),))

    async def main() -> None:
        async with open_cluster(tmp_path) as cluster:
            await fill(cluster)
            reads: list[int] = []

            def missed_once(*arguments: Any) -> Any:
                reads.append(1)
                return [None] if len(reads) == 1 else read(*arguments)

            monkeypatch.setattr(Shard, "get", missed_once)
            plan = parameters_plan(cluster.definition, ["id", "a"], conflict=action)
            assert (await cluster.first.writes.insert(plan, context(1, "x"))).rowcount == 1
            assert ways.taken == 0
            monkeypatch.setattr(Shard, "get", read)
            assert cluster.rows()[1] == (1, "x", 1)

    trio.run(main)
