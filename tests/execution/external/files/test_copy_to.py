"""Tests that the files of a successful COPY TO, and their names, survive a power cut."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pyarrow as pa
import pytest

from cratepy.execution.external.files.copy_to import _JsonFiles, _Shards
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.relations import OutputColumn
from cratepy.protocols.http.replies import JsonLines
from cratepy.types.data_types import BIGINT, TEXT
from tests.execution.writes.fakes import NAME, table


def test_files_are_synced_before_they_are_renamed_and_their_directory_afterwards(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[tuple[str, str]] = []
    fsync, replace = os.fsync, os.replace

    def noted_sync(descriptor: int) -> None:
        calls.append(("sync", os.readlink(f"/proc/self/fd/{descriptor}")))
        fsync(descriptor)

    def noted_replace(source: Any, target: Any) -> None:
        calls.append(("name", str(target)))
        replace(source, target)

    columns = (OutputColumn(1, "n", BIGINT), OutputColumn(2, "_routing", TEXT))
    query = SimpleNamespace(columns=columns, phases=())
    plan: Any = SimpleNamespace(
        query=query, names=("n",), is_whole=True, compression=None, is_parquet=False, partition_columns=0, table=NAME
    )
    shards = _Shards(ClusterState(), table(shards=2), plan)
    lines = JsonLines(columns[:1], plan.names, omitted_nulls=frozenset())
    files = _JsonFiles(plan, lines, shards, str(tmp_path), ["t_0_.json", "t_1_.json"], job_id="job")
    files.create()
    files.append(pa.record_batch({"c1": pa.array([1, 2, 3]), "c2": pa.array(["1", "2", "3"])}))
    monkeypatch.setattr(os, "fsync", noted_sync)
    monkeypatch.setattr(os, "replace", noted_replace)
    files.publish()
    names = [path for what, path in calls if what == "name"]
    assert len(names) == 2
    assert [what for what, _ in calls] == ["sync", "name", "sync", "name", "sync"]
    assert calls[-1] == ("sync", str(tmp_path))
    assert sorted(line for name in names for line in Path(name).read_text().splitlines()) == [
        f'{{"n":{number}}}' for number in (1, 2, 3)
    ]
