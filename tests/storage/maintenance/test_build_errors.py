"""Injects errors into each stage of building a segment, and checks that the copy stays readable and loses nothing."""

from __future__ import annotations

import random
from contextlib import suppress
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from cratepy.errors import SegmentBuildFailed, ShardFailed
from cratepy.storage.operations import WriteBatch
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.storage.shard import Shard
from tests import effort
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.failing_builds import STAGES, failing
from tests.storage.shards import delete, insert, open_shard, rows, scanned


def _check(shard: Shard, model: dict[str, tuple[int, str]], ids: list[str]) -> None:
    assert shard.get(ids, ["c1", "c2"]) == [model.get(row_id) for row_id in ids]
    shard.refresh()
    assert sorted(scanned(shard)) == sorted((row_id, *row) for row_id, row in model.items())
    assert shard.row_count() == len(model)
    assert shard.failure is None


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=20))
@pytest.mark.parametrize("stage", STAGES)
def test_reads_equal_a_model_while_builds_fail_and_recover(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, stage: str, seed: int
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 4)
    chance, clock = random.Random(f"{stage}{seed}"), FakeClock()
    error = chance.choice([pa.ArrowInvalid, AssertionError, MemoryError, OverflowError])
    shard, model, ids = open_shard(tmp_path, clock=clock), {}, [f"r{number}" for number in range(16)]
    pinned: list[tuple[int, list[Any]]] = []

    def step() -> None:
        nonlocal shard
        kind = chance.choice(["write"] * 4 + ["delete", "check", "check", "flush", "merge", "wait", "restart"])
        if kind == "write":
            written = {row_id: (chance.randrange(99), "x") for row_id in chance.sample(ids, chance.choice([1, 1, 6]))}
            shard.write(insert(written, kind="index"))
            model.update(written)
        elif kind == "delete":
            shard.write(delete(row_id := chance.choice(ids)))
            model.pop(row_id, None)
        elif kind == "check":
            _check(shard, model, ids)
            pinned.append((shard.pin().seq_no, sorted(scanned(shard))))
        elif kind == "wait":
            clock.advance(limits.BUILD_RETRY_S_MAX)
        elif kind == "restart":
            shard.close()
            shard = open_shard(tmp_path, clock=clock, create=False)
            pinned.clear()
            assert len(scanned(shard)) == len(model)
        else:
            with suppress(SegmentBuildFailed):
                shard.flush() if kind == "flush" else shard.merge(is_quiet=True)
        for seq_no, seen in pinned[-3:]:
            assert (fixed := shard.as_of(seq_no)) is None or sorted(scanned(fixed)) == seen

    for _ in range(3):
        for _ in range(8):
            step()
        with failing(stage, error):
            shard.write(insert({"r0": (0, "stuck")}, kind="index"))
            model["r0"] = (0, "stuck")
            with pytest.raises(SegmentBuildFailed, match=error.__name__) as caught:
                shard.flush()
            assert "secret" not in caught.value.message
            assert shard.build_problems[0].detail == "secret value"
            for _ in range(25):
                step()
    shard.optimize(max_num_segments=1)
    shard.merge()
    assert (shard.build_problems, shard.stats().translog_operations) == ([], 0)
    _check(shard, model, ids)
    shard.close()
    _check(open_shard(tmp_path, create=False), model, ids)


def test_retries_back_off_and_succeed_once_the_cause_is_gone(tmp_path: Path) -> None:
    shard = open_shard(tmp_path, clock=(clock := FakeClock()))
    shard.write(insert({"a": (1, "x")}))
    with failing() as attempts:
        with pytest.raises(SegmentBuildFailed):
            shard.flush()
        for _ in range(300):
            clock.advance(1)
            shard.refresh()
    assert len(attempts) == 10  # After 0, 1, 3, 7, 15, 31 and 63 s, and then once a minute.
    assert shard.wants_segment
    clock.advance(limits.BUILD_RETRY_S_MAX)
    shard.refresh()
    assert (shard.build_problems, shard.segment_count, shard.buffered_bytes) == ([], 1, 0)


def test_a_full_buffer_refuses_rows_but_takes_deletes_and_answers_retries(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    shard.buffer_bytes_max = 20_000
    first = WriteBatch(kind="insert", ids=["first"], rows=rows([(0, "x")]), primary_term=1, operation="request")
    shard.write(first)
    accepted = 1
    with failing():
        for number in range(200):
            with suppress(SegmentBuildFailed):
                shard.write(insert({f"r{number}": (number, "x")}))
                accepted += 1
        assert 1 < accepted < 200
        assert shard.buffered_bytes < 3 * shard.buffer_bytes_max
        with pytest.raises(SegmentBuildFailed, match="refuses writes"):
            shard.write_row("one", TupleRow(rows([]).schema, (1, "x")), primary_term=1, is_awaited=False)
        assert not shard.write(first).failures
        shard.write(delete("first"))
    shard.flush()
    shard.write(insert({"later": (1, "x")}))
    shard.refresh()
    assert shard.row_count() == accepted


def test_a_value_that_arrow_refuses_hides_only_its_column(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    shard.write(insert({"first": (0, "x")}))
    shard.refresh()
    scanned(shard)  # The next refresh encodes the columns in advance.
    shard.write_row("bad", TupleRow(rows([]).schema, (2**63, "x")), primary_term=1, is_awaited=False)
    for number in range(100):
        shard.write(insert({f"r{number}": (number, "x")}))
    for _ in range(2):
        shard.refresh()
        assert len(scanned(shard, ["c2"])) == 102
        assert shard.get(["bad", "r7"], ["c1"]) == [(2**63,), (7,)]
        with pytest.raises(SegmentBuildFailed):
            shard.flush()
        shard.close()
        shard = open_shard(tmp_path, create=False)
    shard.write(delete("bad"))
    shard.refresh()
    shard.flush()
    assert len(scanned(shard)) == 101


def test_a_failed_merge_holds_back_neither_writes_nor_flushes(tmp_path: Path) -> None:
    shard = open_shard(tmp_path, clock=(clock := FakeClock()))
    for row_id in "ab":
        shard.write(insert({row_id: (1, "x")}))
        shard.flush()
    with failing(), pytest.raises(SegmentBuildFailed, match="cannot merge"):
        shard.merge(is_quiet=True)
    assert [problem.kind for problem in shard.build_problems] == ["merge"]
    assert (shard.wants_merge, shard.is_build_deferred, shard.is_buffer_stuck) == (False, False, False)
    clock.advance(limits.BUILD_RETRY_FIRST_S)
    assert shard.wants_merge
    assert shard.merge()
    assert shard.build_problems == []


def test_an_error_of_the_disk_still_fails_the_copy(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    shard.write(insert({"a": (1, "x")}))
    with failing(error=OSError), pytest.raises(ShardFailed):
        shard.flush()
    assert shard.failure is not None
    assert shard.build_problems == []
