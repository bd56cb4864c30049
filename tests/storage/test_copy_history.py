"""The history that is read from the files of a closed copy is the one that the copy had."""

from __future__ import annotations

from pathlib import Path

import pytest

from cratepy.storage.copy_history import read_copy_history
from cratepy.storage.io.filesystem import RealFileSystem
from tests.storage.series import samples_table, scrape
from tests.storage.shards import delete, insert, open_shard


@pytest.mark.parametrize("is_flushed", [False, True])
@pytest.mark.parametrize("kind", ["rows", "deletes", "series"])
def test_the_last_operation_and_the_checkpoint_are_found(tmp_path: Path, kind: str, is_flushed: bool) -> None:
    shard = open_shard(tmp_path, definition=samples_table() if kind == "series" else None)
    for step in range(3):
        if kind == "series":
            shard.write(scrape(range(500), step))
        elif kind == "deletes" and step == 2:
            shard.write(delete(*(f"0-{number}" for number in range(500))))
        else:
            shard.write(insert({f"{step}-{number}": (number, "x") for number in range(500)}))
        if is_flushed and step == 0:
            shard.flush()
    shard.replication.record_checkpoint(999, may_buffer=False)
    shard.close()
    history = read_copy_history(RealFileSystem(), shard._core.directory)
    assert (history.end, history.global_checkpoint) == ((1, 1499), 999)
