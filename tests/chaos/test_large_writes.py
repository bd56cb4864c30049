"""Runs large writes of each shape on three real nodes, while shards move, their table is resized and nodes die."""

from __future__ import annotations

import itertools
import random
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from harness.processes import Cluster
from tests.chaos.answers import Refused, Unknown
from tests.chaos.faults import Fault, Round, run_round, wait_green
from tests.chaos.large_writes import LargeWrites
from tests.chaos.sessions import Session

pytestmark = pytest.mark.processes


def test_no_row_is_changed_twice_or_skipped(tmp_path: Path) -> None:
    failures: list[str] = []
    writes, is_over, numbers = LargeWrites(Counter()), threading.Event(), itertools.count()
    with Cluster(tmp_path) as cluster, ThreadPoolExecutor() as pool:
        session = Session(cluster.nodes, random.Random(1), failures)

        def repeat(step: Callable[[Session, int], None]) -> None:
            while not is_over.wait(0.1):
                with suppress(Refused, Unknown):
                    step(session, next(numbers))

        writes.create(session)
        wait_green(cluster)
        writes.change(session, next(numbers))
        writes.copy(session, next(numbers))
        assert session.read("SELECT 1 FROM sys.jobs_log WHERE 'placed_writes' = ANY(access_paths)")
        running = [pool.submit(repeat, step) for step in (writes.change, writes.copy)]
        try:
            for order in ((0, 1, 2), (1, 2, 0)):
                run_round(cluster, Round((Fault("killed", order, 0.5),), is_followed_at_once=False))
                wait_green(cluster)
            session.ask(
                f"ALTER TABLE side.copied SET (\"routing.allocation.exclude._name\" = '{cluster.nodes[2].name}')"
            )
            writes.resize(session, 0)
        finally:
            is_over.set()
        for future in running:
            future.result()
        wait_green(cluster)
        for step in (writes.change, writes.change, writes.change, writes.copy):
            step(session, next(numbers))
    assert failures == []
