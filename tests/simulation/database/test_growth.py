"""Runs random histories whose tables grow in the background, and checks that they really do."""

from __future__ import annotations

from unittest import mock

import pytest

from cratepy.cluster.metadata import resizes
from tests import effort
from tests.simulation.database.generator import Setup
from tests.simulation.database.history import explore, replay
from tests.simulation.database.steps.passing_sizes import ChangeUnderSizeLimit


@pytest.mark.long
@pytest.mark.timeout(900)
def test_histories_agree_with_the_model_while_their_tables_grow() -> None:
    with mock.patch.object(resizes, "adjust_shards", wraps=resizes.adjust_shards) as adjust:
        setups = (Setup(seed, 3, fills_heads=seed % 2 == 0, grows=True) for seed in effort.seeds(short=2, long=8))
        histories = [explore(setup, 20) for setup in setups]
    assert [(history.setup, history.failure, history.steps) for history in histories if history.failure] == []
    assert any(call.args[1].resize is not None for call in adjust.call_args_list)


@pytest.mark.long
def test_retention_by_size_drops_nothing_because_a_table_grows() -> None:
    assert replay(Setup(1, 3, grows=True), [ChangeUnderSizeLimit("grow")]).failure is None
