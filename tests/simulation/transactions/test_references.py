"""Tests foreign keys on simulated nodes. ``python -m tests.simulation.transactions --references`` runs more seeds."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from cratepy.errors import StatementTooComplex, VersionConflict
from cratepy.execution.references import checker
from cratepy.execution.writes import admission
from cratepy.sql import compiler
from tests import effort
from tests.simulation.nodes.world import World
from tests.simulation.runs import cause_of
from tests.simulation.transactions import references
from tests.simulation.transactions.bank import Bank
from tests.simulation.transactions.history import make_world
from tests.simulation.transactions.mutants import broken
from tests.simulation.transactions.stage import Stage, play
from tests.transfers.workload import list_setup


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=30))
def test_no_orphan_appears_under_faults(seed: int) -> None:
    assert references.explore(make_world(seed))["audits"]


@pytest.mark.parametrize("scene", [references.parent_deleted_before_commit, references.lock_lost_before_decision])
def test_a_delete_beside_a_commit_leaves_no_orphan(scene: Callable[[Stage], Awaitable[None]]) -> None:
    play(scene)


def run_on_one_node(script: Callable[[Callable[[str], Awaitable[Any]]], Awaitable[None]]) -> None:
    """Give a script the function that runs SQL on a node with the parents 0 and 1."""
    bank, settings = Bank(World(0, nodes=1)), "number_of_replicas = 0"
    tables = references.list_tables("", settings, settings, shards=1)
    bank.run([*list_setup(shards=(1, 1), settings=settings), *tables], lambda: script(bank.world.living[0].sql))


def test_a_cascade_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(sql: Callable[[str], Awaitable[Any]]) -> None:
        await sql("CREATE TABLE chain (id int PRIMARY KEY, up int REFERENCES chain ON DELETE CASCADE ENFORCED)")
        await sql("INSERT INTO chain SELECT n, nullif(n - 1, 0) FROM generate_series(1, 5) AS numbers (n)")
        with pytest.raises(StatementTooComplex, match="at most 3 rows"):
            await sql("DELETE FROM chain WHERE id = 1")
        await sql("DELETE FROM chain WHERE id = 2")
        assert list(map(tuple, await sql("SELECT id FROM chain WHERE id IN (1, 2, 5)"))) == [(1,)]

    monkeypatch.setattr(checker, "CASCADE_DEPTH_MAX", 3)
    run_on_one_node(script)


def test_a_primary_refuses_a_write_that_has_escaped_the_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(sql: Callable[[str], Awaitable[Any]]) -> None:
        await sql("INSERT INTO children VALUES (1, 1)")
        for module in (compiler, admission):
            monkeypatch.setattr(module, "needs_transaction", lambda *_: False)
        for statement in (
            "INSERT INTO children VALUES (2, 9)",
            "INSERT INTO children VALUES (2, 9), (3, 9)",
            "UPDATE children SET parent = 9 WHERE id = 1",
            "DELETE FROM parents WHERE id = 1",
        ):
            with pytest.raises(VersionConflict, match="was not checked against the foreign key"):
                await sql(statement)

    run_on_one_node(script)


@pytest.mark.long  # The gate finds this mutant by a scene, in test_commits.py.
def test_the_histories_find_an_orphan_without_the_shared_lock() -> None:
    def explore_until_failure() -> None:
        for seed in range(30):
            references.explore(make_world(seed))

    with broken("no_shared_lock"), pytest.raises(Exception, match=r".") as raised:
        explore_until_failure()
    assert "orphans" in str(cause_of(raised.value))
