"""Tests how the sizes of batches follow the memory limit, and how they are reserved."""

import pytest
import trio
import trio.testing

from cratepy.limits import MIB
from cratepy.resources import bulk
from cratepy.resources.batch_gate import BatchGate, MergeWait
from cratepy.resources.memory import LEDGER, Account, Use
from cratepy.storage.chunks.column_cache import ColumnCache
from tests.lasting_merge import start_lasting_merge


@pytest.fixture(autouse=True)
def small_node(monkeypatch):
    monkeypatch.setattr(LEDGER, "limit_bytes", 512 * MIB)
    monkeypatch.setattr(LEDGER, "measure_use", lambda: 0)


def test_requests_follow_the_previous_rows_and_grow_gradually_after_one_did_not_fit():
    sizer = bulk.BatchSizer(10_000, starts_short=True)
    assert sizer.rows == 64
    for row_bytes, rows in [(10, 10_000), (MIB, 4), (100 * MIB, 1)]:
        sizer.record(rows=3, size_bytes=3 * row_bytes)
        assert sizer.rows == rows
    sizer.shrink(3_000)
    for rows in (3_000, 6_000, 10_000):
        sizer.record(rows=1, size_bytes=10)
        assert sizer.rows == rows


@pytest.mark.parametrize(("used_mib", "kept"), [(350, 200), (370, 100)])
def test_a_load_evicts_cached_columns_on_a_nearly_full_node(monkeypatch, used_mib, kept):
    monkeypatch.setattr(LEDGER, "measure_use", lambda: used_mib * MIB)
    cache = ColumnCache(200)
    for key in range(20):
        cache.put(key, "column", size=10)
    with BatchGate(1) as gate:
        trio.run(gate.acquire, 100)
    assert cache.cached_bytes == kept


@pytest.mark.parametrize(
    ("used_mib", "merge_s", "batches", "is_in_transaction", "waited_s"),
    [
        pytest.param(450, 5, 9, False, 5, id="until the merge ends"),
        pytest.param(450, 60, 9, False, 20, id="not for ever"),
        pytest.param(450, 90, 11, False, 60, id="once for each batch"),
        pytest.param(450, 60, 8, False, 0, id="small load"),
        pytest.param(450, 0, 9, False, 0, id="no merge"),
        pytest.param(400, 60, 9, False, 0, id="enough room"),
        pytest.param(520, 60, 9, False, 20, id="beyond the limit"),
        pytest.param(450, 60, 9, True, 0, id="transaction"),
    ],
)
def test_a_large_load_waits_for_a_merge_on_a_nearly_full_node(
    monkeypatch, used_mib, merge_s, batches, is_in_transaction, waited_s
):
    merges, clock = Account(64 * MIB), trio.testing.MockClock()
    monkeypatch.setitem(LEDGER.accounts, Use.MERGES, merges)
    monkeypatch.setattr(LEDGER, "measure_use", lambda: used_mib * MIB)
    monkeypatch.setattr("cratepy.resources.batch_gate.make_room", lambda: None)
    merges.reserved_bytes = 64 * MIB if merge_s else 0

    async def sleep(seconds):
        clock.jump(seconds)
        merges.reserved_bytes = 64 * MIB if clock.current_time() < merge_s else 0

    async def load():
        merge_wait = MergeWait()
        for _ in range(batches):
            await merge_wait.wait(is_in_transaction=is_in_transaction)
            merge_wait.record(bulk.batch_bytes())

    monkeypatch.setattr(trio, "sleep", sleep)
    trio.run(load)
    assert clock.current_time() == pytest.approx(waited_s, abs=0.3)


def test_each_nearly_full_batch_waits_for_a_lasting_merge(monkeypatch):
    waited, merge_wait = start_lasting_merge(monkeypatch, run_bytes=800, batch_bytes=100), MergeWait()

    async def load():
        merge_wait.record(800)
        for _ in range(4):
            await merge_wait.wait(is_in_transaction=False)
            merge_wait.record(98)

    trio.run(load)
    assert waited.call_count == 4


def test_a_nearly_full_node_admits_one_batch_of_a_statement_at_a_time(monkeypatch):
    monkeypatch.setattr(LEDGER, "measure_use", lambda: 450 * MIB)

    async def main():
        with BatchGate(8) as gate:
            await gate.acquire(100)
            with trio.move_on_after(0.2) as waiting:
                await gate.acquire(100)
            assert waiting.cancelled_caught

    trio.run(main)


def test_a_statement_waits_only_for_its_own_batches(monkeypatch):
    account = Account(200 * bulk.BATCH_COPIES)
    monkeypatch.setitem(LEDGER.accounts, Use.BULK_WRITES, account)

    async def main():
        with BatchGate(8) as first, BatchGate(8) as second:
            for gate in (first, first, second):
                await gate.acquire(100)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(second.acquire, 50)
                await trio.testing.wait_all_tasks_blocked()
                assert account.reserved_bytes == 300 * bulk.BATCH_COPIES
                second.release(100)
            assert account.reserved_bytes == 250 * bulk.BATCH_COPIES

    trio.run(main)
    assert account.reserved_bytes == 0
