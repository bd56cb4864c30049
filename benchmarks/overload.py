"""Offers a node five times the log records that it can store, and compares it with itself at its best."""

from __future__ import annotations

import tempfile
from pathlib import Path

from benchmarks.common import Claim
from harness.installs import InstalledCluster
from tests.stress.overload import SETTINGS, measure_overload


def run() -> list[Claim]:
    with (
        tempfile.TemporaryDirectory(prefix="bench-") as directory,
        InstalledCluster(Path(directory), size=1, settings=SETTINGS) as cluster,
    ):
        found = measure_overload(cluster.nodes[0], seconds=30, seed=0)
    if found.findings:
        raise RuntimeError("; ".join(found.findings))
    claims = [
        Claim(
            name="rows stored under overload",
            ours=found.rate,
            peer=found.best_rate,
            unit="rows/s",
            peer_name="best rate",
            aim=0.8,
            is_upper_bound=False,
        )
    ]
    for name, (loaded_ms, usual_ms) in found.query_ms.items():
        claims.append(
            Claim(
                name=f"another user's {name} under overload",
                ours=loaded_ms,
                peer=usual_ms,
                unit="ms",
                peer_name="idle node",
                aim=3,
                is_upper_bound=True,
            )
        )
    return claims
