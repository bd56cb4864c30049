"""Tests on simulated nodes that DDL commits or is undone together with the rows of its transaction."""

from __future__ import annotations

from unittest import mock

import pytest

from cratepy.execution.writes import guarded_objects
from cratepy.shards.transactions import commit, undo_logs
from tests import effort
from tests.simulation.nodes.ledger import Violation
from tests.simulation.runs import cause_of
from tests.simulation.transactions import migrations
from tests.simulation.transactions.history import make_world
from tests.simulation.transactions.stage import play


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=40))
def test_migrations_stay_whole_under_faults(seed):
    migrations.explore(make_world(seed))


@pytest.mark.parametrize("scene", migrations.SCENES)
def test_a_scene_breaks_no_guarantee(scene):
    play(scene)


async def _prepare_only_once(self, log):
    if self._cluster.state.undo_logs.get(log.id, mock.Mock()).phase == "open":
        await self._change(log.id, "prepare")


@pytest.mark.parametrize(
    ("scene", "owner", "name", "replacement"),
    [
        (migrations.handler_lost_after_decision, commit, "get_log_shard", lambda log_id: ("another", 0)),
        (migrations.undo_before_decision, undo_logs.UndoLogs, "prepare", _prepare_only_once),
        (migrations.write_before_undo, guarded_objects, "_plan_announcement", lambda *_: None),
    ],
)
def test_a_broken_rule_is_detected(scene, owner, name, replacement):
    with mock.patch.object(owner, name, replacement), pytest.raises((Violation, ExceptionGroup)) as raised:
        play(scene)
    assert isinstance(violation := cause_of(raised.value), Violation)
    assert "is not whole" in str(violation) or "has lost" in str(violation)
