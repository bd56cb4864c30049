"""Checks that a shard reports the time of every row that differs from a mark, and little else."""

from __future__ import annotations

import random

import pytest

from cratepy.storage.operations import WriteBatch
from cratepy.types.data_types import TIMESTAMPTZ
from cratepy.types.time_spans import NULL_TIME
from tests.named_limits import limits
from tests.storage.shards import delete, open_shard, rows, scanned, table

COLUMNS = (("ts", TIMESTAMPTZ),)
DEFINITION = table(COLUMNS)


def write(shard, times):
    batch = rows([(time,) for time in times.values()], COLUMNS)
    shard.write(WriteBatch(kind="index", ids=list(times), rows=batch, primary_term=1))


def ask(shard, mark):
    return shard.find_changes(shard.pin(["c1"]), "c1", mark, 0)


def contents(shard):
    return {(row_id, seq_no): time for row_id, seq_no, time in list_rows(shard)}


def list_rows(shard):
    for batch in shard.scan(["_id", "_seq_no", "c1"]):
        yield from zip(batch[0].to_pylist(), batch[1].to_pylist(), batch[2].cast("int64").to_pylist(), strict=True)


@pytest.mark.parametrize("seed", range(4))
def test_the_time_of_every_changed_row_is_reported(tmp_path, monkeypatch, seed):
    """Marks also come from a second copy, which refreshes at other moments."""
    chance = random.Random(seed)
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 8)
    monkeypatch.setattr(limits, "REMOVAL_LOG_ENTRIES_MAX", 3)
    monkeypatch.setattr(limits, "TIME_SPANS_MAX", 8)
    copies = [open_shard(tmp_path / name, definition=DEFINITION) for name in "ab"]
    marks = [(None, {})]
    for _ in range(120):
        keys = [f"k{key}" for key in chance.sample(range(40), chance.choice((1, 1, 6)))]
        times = {key: chance.choice([None, *range(0, 3000, 100)]) for key in keys}
        at = chance.randrange(2)
        match chance.choice("wwwwwddrrrqqqqmo"):
            case "w":
                for shard in copies:
                    write(shard, times)
            case "d":
                for shard in copies:
                    shard.write(delete(*keys))
            case "r":
                copies[at].refresh()
            case "m":
                copies[at].optimize(max_num_segments=1, flush=False)
            case "o":
                copies[at].close()
                copies[at] = open_shard(tmp_path / "ab"[at], definition=DEFINITION, create=False)
            case "q":
                now = contents(copies[at])
                for mark, then in marks[-4:]:
                    new_mark, spans = ask(copies[at], mark)
                    for _, time in now.items() ^ then.items():
                        assert any(start <= (NULL_TIME if time is None else time) < end for start, end in spans)
                marks.append((new_mark, now))


def test_only_the_times_of_the_changed_rows_are_reported(tmp_path):
    shard = open_shard(tmp_path, definition=DEFINITION)
    write(shard, {f"k{time}": time for time in range(100)})
    shard.refresh()
    mark, spans = ask(shard, None)
    assert spans == ((0, 100),)
    assert ask(shard, mark) == (mark, ())
    write(shard, {"late": -500, "k10": 70})
    shard.write(delete("k30"))
    shard.optimize(max_num_segments=1)
    assert ask(shard, mark)[1] == ((-500, -499), (10, 11), (30, 31), (70, 71))


def test_a_restart_forgets_only_where_rows_were_removed(tmp_path):
    shard = open_shard(tmp_path, definition=DEFINITION)
    write(shard, {"a": 1, "b": 50})
    shard.refresh()
    mark, _ = ask(shard, None)
    for change, expected in (({"c": 20}, ((20, 21),)), ({"c": 21}, ((1, 51),))):
        write(shard, change)
        shard.close()
        shard = open_shard(tmp_path, definition=DEFINITION, create=False)
        assert ask(shard, mark)[1] == expected


def test_a_pinned_snapshot_outlives_refreshes_and_merges(tmp_path):
    shard = open_shard(tmp_path, definition=DEFINITION)
    write(shard, {"a": 1, "b": 2})
    shard.refresh()
    seq_no = shard.pin().seq_no
    early = shard.as_of(seq_no)
    shard.write(delete("a"))
    shard.refresh()
    write(shard, {"c": 3})
    shard.optimize(max_num_segments=1)
    assert scanned(early, ["_id"]) == scanned(shard.as_of(seq_no), ["_id"]) == [("a",), ("b",)]
    assert shard.as_of(seq_no + 1) is None
