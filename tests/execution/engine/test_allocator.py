"""Tests that the engine gives up the memory that its allocator keeps for sleeping threads."""

import contextlib
import json
import subprocess
import sys
from types import SimpleNamespace

import pyarrow as pa
import pytest
import trio

from cratepy import limits
from cratepy.errors import CircuitBreaking
from cratepy.execution.engine import allocator
from cratepy.execution.engine import engine as engine_module
from cratepy.execution.engine.allocator import release_engine_memory
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput, rows_input
from cratepy.model.plan.relations import ExchangeInput, OutputColumn
from cratepy.resources.memory import LEDGER
from cratepy.types.data_types import INTEGER
from tests.execution.engine.tables import CONTEXT

#: The allocator reads its settings when it is loaded, so this needs a process of its own.
FREES_BATCHES_ON_ANOTHER_THREAD = """
import asyncio, sys
from cratepy.server.cli import configure_allocators
configure_allocators(1 << 30)

from cratepy.execution.engine.allocator import open_stream, release_engine_memory
from cratepy.execution.engine.sessions import ExecutionMode, SessionOptions, SessionPool
from cratepy.resources.machine import private_memory_bytes

async def read_stream(query):
    return len([batch async for batch in open_stream(query)])

is_streamed = sys.argv[1] == "streamed"  # The threads that read a stream do all the work of a single partition.
kind = SessionOptions(1 if is_streamed else 8, 262_144, ExecutionMode.PARALLEL, False)
session = SessionPool(memory_bytes=1 << 30, spill_path=None).take(kind)
if is_streamed:
    asyncio.run(read_stream(session.sql("SELECT 1")))
release_engine_memory()
before = private_memory_bytes()
query = session.sql("SELECT value * 2, value + 1 FROM generate_series(1, 12000000) WHERE value % 7 <> 0")
asyncio.run(read_stream(query)) if is_streamed else len(query.collect())
kept = [(private_memory_bytes() - before) >> 20]
while kept[-1] > 16 and len(kept) <= 20:  # A busy machine may not wake every thread in one round.
    release_engine_memory()
    kept.append((private_memory_bytes() - before) >> 20)
print(kept)
"""


@pytest.mark.parametrize("way", ["collected", "streamed"])
def test_sleeping_threads_give_up_the_batches_that_another_thread_has_freed(way):
    kept_mib = json.loads(subprocess.check_output([sys.executable, "-c", FREES_BATCHES_ON_ANOTHER_THREAD, way]))
    assert kept_mib[0] > 64, "The allocator no longer keeps this memory, so the remedy may be needless."
    assert kept_mib[-1] <= 16


def test_an_engine_releases_memory_once_it_has_run_a_fragment_even_without_a_stream(tmp_path, monkeypatch):
    releases = []
    monkeypatch.setattr(engine_module, "release_engine_memory", lambda: releases.append(1))
    engine = Engine(memory_bytes=1 << 26, spill_path=tmp_path, partitions=2)
    engine.release_unused()
    assert not releases
    columns = (OutputColumn(1, "n", INTEGER),)
    trio.run(engine.run_small, ExchangeInput(0, columns), [rows_input(columns, [(1,)])], CONTEXT)
    engine.release_unused()
    assert releases


@pytest.mark.parametrize(
    ("used_mib", "kept_mib", "release_count", "is_refused"),
    [(100, 100, 0, False), (400, 600, 1, False), (1_000, 0, 1, True)],
)
def test_a_wide_scan_is_refused_only_after_the_threads_have_released_their_memory(
    tmp_path, monkeypatch, used_mib, kept_mib, release_count, is_refused
):
    releases = []
    monkeypatch.setattr(allocator, "ENGINE_RELEASE_WAIT_S", 60)
    monkeypatch.setattr(allocator, "release_engine_memory", lambda: releases.append(release_engine_memory()))
    monkeypatch.setattr(LEDGER, "limit_bytes", limits.GIB)
    monkeypatch.setattr(LEDGER, "measure_use", lambda: (used_mib + (0 if releases else kept_mib)) * limits.MIB)
    block = SimpleNamespace(
        row_count=1,
        memory_bytes=lambda: limits.LARGE_BATCH_BYTES,
        wide_bytes=lambda: limits.LARGE_BATCH_BYTES,
        read=lambda: pa.record_batch({"c1": pa.array([7], pa.int32())}),
    )
    columns = (OutputColumn(1, "n", INTEGER),)
    given = FragmentInput(columns, [], [block], is_streamed=True)
    engine = Engine(memory_bytes=1 << 26, spill_path=tmp_path, partitions=2)
    with pytest.raises(CircuitBreaking, match="the rows of a scan") if is_refused else contextlib.nullcontext():
        (batch,) = trio.run(engine.run_small, ExchangeInput(0, columns), [given], CONTEXT)
        assert batch.to_pydict() == {"c1": [7]}
    assert len(releases) == release_count
