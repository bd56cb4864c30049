"""Tests that a join loses its cancellation checks only while the rows of a table prove that it follows a key."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest import mock

import pyarrow as pa
import pytest

from cratepy.execution.scan import undeclared_keys
from cratepy.model.plan.relations import Join
from cratepy.model.plan.walk import map_relations, operators
from tests.named_limits import limits
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script

JOIN = "SELECT count(*) FROM facts f JOIN kinds k ON f.kind = k.id"


def _are_distinct(*blocks: list[tuple[Any, ...]]) -> bool:
    columns = [[pa.array(values) for values in zip(*rows, strict=True)] for rows in blocks]
    return undeclared_keys.are_rows_distinct([arrays.copy for arrays in columns])


@pytest.mark.parametrize(
    "rows",
    [
        [(n,) for n in range(-3, 5)],
        [(n * 2**60,) for n in range(-8, 8)],
        [(f"device {n}",) for n in range(8)],
        [(n // 3, n % 3) for n in range(9)],
        [(f"site {n // 3}", n % 3) for n in range(9)],
        [(1,), (None,), (2,), (3,), (4,), (5,)],
    ],
)
def test_one_repeated_row_is_found_within_a_block_and_across_blocks(rows: list[tuple[Any, ...]]) -> None:
    first, second = rows[:4], rows[4:]
    assert _are_distinct(first, second)
    assert not _are_distinct([*first, first[0]], second)
    assert not _are_distinct(first, [*second, second[0]])
    assert not _are_distinct(first, [*second, first[0]])


@pytest.mark.parametrize("eager_rows", [0, 1_000], ids=["blocks", "batches"])
def test_a_proof_of_uniqueness_follows_the_writes_to_the_table(eager_rows: int, tmp_path: Path) -> None:
    marks: list[bool] = []

    def mark_and_record(*arguments: Any) -> Any:
        marked = map_relations(*arguments)
        marks.extend(node.follows_key for node in operators(marked) if isinstance(node, Join))
        return marked

    async def script(node: LocalNode) -> None:
        async def join(query: str, after: str = "REFRESH TABLE facts") -> tuple[int, list[bool]]:
            await node.sql(after)
            await node.sql("REFRESH TABLE kinds")
            marks.clear()
            ((count,),) = await fetch(node, query)
            return count, marks

        await node.sql("CREATE TABLE facts (kind INT) CLUSTERED INTO 2 SHARDS")
        await node.sql("CREATE TABLE kinds (id INT, name TEXT) CLUSTERED INTO 2 SHARDS")
        await node.sql("INSERT INTO facts VALUES " + ", ".join(f"({n % 300})" for n in range(3_000)))
        await node.sql("INSERT INTO kinds VALUES " + ", ".join(f"({n}, 'kind {n}')" for n in range(300)))
        assert await join(JOIN) == (3_000, [True])
        assert await join(JOIN, "INSERT INTO kinds VALUES (7, 'again')") == (3_010, [False])
        assert await join(JOIN, "DELETE FROM kinds WHERE name = 'kind 7'") == (3_000, [True])
        assert await join(JOIN, "UPDATE kinds SET id = 9 WHERE id = 8") == (3_000, [False])
        assert await join(JOIN, "DELETE FROM kinds WHERE name = 'kind 8'") == (2_990, [True])
        # The rows of ``kinds`` are repeated by the first join, so its key is no longer unique in the second.
        twice = "SELECT count(*) FROM kinds k JOIN facts f ON f.kind = k.id JOIN facts g ON g.kind = k.id"
        assert await join(twice) == (29_900, [False, True])

    with (
        mock.patch.object(undeclared_keys, "map_relations", mark_and_record),
        mock.patch.object(undeclared_keys, "_INPUT_ROWS_MIN", 0),
        mock.patch.object(limits, "EAGER_SCAN_ROWS_MAX", eager_rows),
    ):
        run_local_script(script, tmp_path)
