"""Tests that batched pipelined statements have the same effect as running them in order until one fails."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest
import trio

from cratepy.errors import CrateError, DocumentMissing
from cratepy.execution.writes.unique_conflicts import DUPLICATE_KEY_MESSAGE
from cratepy.model.catalog.schema import CheckConstraint
from cratepy.model.plan.expressions import Column, Parameter
from cratepy.model.plan.relations import Item
from cratepy.storage.operations import WriteBatch
from cratepy.storage.shard import Shard
from cratepy.types.data_types import BIGINT, INTEGER, TEXT
from tests import effort
from tests.execution.writes.changing import by_key, delete, update
from tests.execution.writes.fakes import (
    ID,
    Cluster,
    column,
    context,
    greater,
    open_cluster,
    parameters_plan,
    table,
)

CHECKS = (Item(1, "positive", greater(Column(3, "n", BIGINT), 0)),)


def definition() -> Any:
    columns = (ID, column(2, "a", TEXT, is_nullable=False), column(3, "n", BIGINT))
    return table(columns, checks=(CheckConstraint("positive", '"n" > 0'),), shards=4)


async def run_singly(cluster: Cluster, plan: Any, rows: list[list[Any]]) -> list[Any]:
    """Run the statements one at a time, and return their results up to the first failure."""
    service = cluster.first.writes
    kind = type(plan).__name__.removesuffix("Plan").lower()
    results: list[Any] = []
    for row in rows:
        try:
            results.append((await getattr(service, kind)(plan, context(*row))).rowcount)
        except CrateError as error:
            return [*results, error.message]
    return results


async def run_batched(cluster: Cluster, plan: Any, rows: list[list[Any]]) -> list[Any]:
    results: list[Any] = []
    for item in await cluster.first.writes.bulk(plan, context(), rows, stops_at_error=True):
        if item.error is not None and not isinstance(item.error, DocumentMissing):
            return [*results, item.error.message]
        results.append(item.rowcount)
    return results


def random_rows(rng: random.Random, kind: str, count: int) -> list[list[Any]]:
    """Return parameter rows of which a few are bad: existing or repeated keys, NULLs, violated checks, unparsable
    strings.
    """
    bad = rng.choice((0.0, 0.02, 0.2))
    rows: list[list[Any]] = []
    for i in range(count):
        key: Any = 100 + i if kind == "insert" else rng.randrange(count)
        name: Any = f"a{i}"
        number: Any = 1 + i
        if rng.random() < bad:
            match rng.randrange(5):
                case 0:
                    key = rng.randrange(100) if kind == "insert" else key
                case 1:
                    name = None
                case 2:
                    number = -1
                case 3:
                    # A single UPDATE converts its values only if it finds the row, but batched ones are converted as at
                    # Bind.
                    key = rng.randrange(40) if kind == "update" else key
                    number = "x"
                case _:
                    key = 100 + rng.randrange(count) if kind == "insert" else key
        rows.append([key] if kind == "delete" else [key, name, number])
    return rows


@pytest.mark.parametrize("owners", [("n1",), ("n1", "n2")], ids=["here", "two-nodes"])
@pytest.mark.parametrize("kind", ["insert", "update", "delete"])
def test_batched_statements_have_the_same_effect_as_single_ones(
    kind: str, owners: tuple[str, ...], tmp_path: Path
) -> None:
    rng = random.Random(f"{kind} {len(owners)}")
    n, checks = Parameter(2, BIGINT), {"checks": CHECKS}

    async def main() -> None:
        failed = 0
        for round_number in range(effort.choose(short=6, long=12)):
            rows = random_rows(rng, kind, rng.choice((3, 40, 300)))
            outcomes = []
            for run in (run_singly, run_batched):
                path = tmp_path / f"{round_number}-{run.__name__}"
                async with open_cluster(path, definition(), nodes=len(owners), owners=owners) as cluster:
                    insert = parameters_plan(cluster.definition, ["id", "a", "n"], **checks)
                    await cluster.first.writes.bulk(insert, context(), [[i, "old", 1] for i in range(40)])
                    key = by_key(Parameter(0, INTEGER))
                    plan = {
                        "insert": insert,
                        "update": update(key, ("a", Parameter(1, TEXT)), ("n", n), **checks),
                        "delete": delete(key),
                    }[kind]
                    results = await run(cluster, plan, rows)
                    outcomes.append((results, cluster.rows()))
            assert outcomes[0] == outcomes[1]
            failed += isinstance(outcomes[0][0][-1], str)
        assert kind == "delete" or 2 <= failed < 12

    trio.run(main)


def test_a_key_that_is_inserted_between_the_check_and_the_write_is_still_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    check = Shard.are_all_new

    def check_and_insert(copy: Shard, ids: Any, rows: Any) -> bool:
        assert check(copy, ids, rows)
        copy.write(WriteBatch(kind="insert", ids=[ids[5]], rows=rows.slice(5, 1), primary_term=1))
        return True

    async def main() -> None:
        async with open_cluster(tmp_path, table(shards=1)) as cluster:
            monkeypatch.setattr(Shard, "are_all_new", check_and_insert)
            plan = parameters_plan(cluster.definition, ["id", "a", "n"])
            results = await run_batched(cluster, plan, [[key, "a", 1] for key in range(200)])
            assert results == [1] * 5 + [f"{DUPLICATE_KEY_MESSAGE} (194 later statements of the batch were applied)"]
            assert len(cluster.rows()) == 200

    trio.run(main)
