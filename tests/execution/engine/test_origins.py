"""Tests the table that keeps the first value of each group, against a dictionary."""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.rendering.origins import GroupOrigins


def test_each_group_keeps_its_first_value_and_late_groups_never_get_one() -> None:
    chance, table, known = np.random.default_rng(0), GroupOrigins(groups_max=3_000, warnings={}), {}
    hashes = chance.integers(-(2**63), 2**63, 10_000)
    for _ in range(20):
        keys, values = chance.choice(hashes, 700), chance.random(700)
        has_room = len(known) < 3_000
        pairs = zip(keys.tolist(), values.tolist(), strict=True)
        wanted = [known.setdefault(key, value) if has_room else known.get(key) for key, value in pairs]
        assert table.find(pa.array(values), pa.array(keys)).to_pylist() == wanted
    assert None in wanted
