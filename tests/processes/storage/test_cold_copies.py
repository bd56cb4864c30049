"""Tests that neither a copy of a cluster nor an earlier version can delete the cold files that a cluster uses."""

from __future__ import annotations

import os
import shutil
import signal
from pathlib import Path

import pytest

from harness.processes import Cluster, Node, checked_out, polls
from tests.processes.cold_tables import (
    DAY_MS,
    RATES,
    WAIT,
    answers,
    create_logs,
    list_files,
    list_kinds,
    move,
    refusal,
    rows,
    tiers,
    wait_until_empty,
)
from tests.processes.waiting import wait_for, wait_until_green

pytestmark = pytest.mark.processes

#: A release that knows no cold partitions.
BEFORE_COLD = "006f5d27350c58ecc0c94ce2a12a835d0ed7ab00"
#: A release that has cold partitions, but records neither identities nor where its data directories are.
BEFORE_IDENTITIES = "013ce313bff4a3fb53574aa74c7192e270709e55"


def _make_cluster(path: Path, name: str) -> Cluster:
    return Cluster(path / name, size=1, settings=(f"path.repo={path / 'repos'}",), name="production")


def _create_cold_logs(node: Node, *, interval: str = "300ms", days: int = 1) -> list[object]:
    node.sql(f"SET GLOBAL PERSISTENT cluster.cold.cache_size = 0, cluster.cold.copy_check_interval = '{interval}'")
    node.sql(f"CREATE REPOSITORY r TYPE fs WITH (location = 'r', {RATES})")
    create_logs(node, days=days, per_day=50, shards=1)
    before: list[object] = list(answers(node))
    move(node, 0, "REPOSITORY r")
    return before


def _drop_and_release(node: Node) -> None:
    wait_until_green(node)
    node.sql("DROP TABLE logs")
    # This waits for the releases and their cleanup, and then stops reporting the files that stay for the other cluster.
    node.sql("ALTER REPOSITORY r FORGET DELETIONS")
    node.sql("DROP REPOSITORY r")


def _wait_for_holders(store: Path) -> None:
    for _ in polls(30):
        if list_files(store / "holds", "index"):
            return
    pytest.fail("no cluster has noticed the other")


@pytest.mark.parametrize(
    "first", ["copy, of an old state", *(pytest.param(one, marks=pytest.mark.long) for one in ("copy", "original"))]
)
def test_cold_files_stay_until_a_cluster_and_its_copy_have_dropped_them(tmp_path: Path, first: str) -> None:
    """The ``first`` drops its table. A copy of an old state does so while the original is stopped."""
    store = tmp_path / "repos" / "r"
    with _make_cluster(tmp_path, "original") as original:
        (node,), clone = original.nodes, _make_cluster(tmp_path, "clone")
        before = _create_cold_logs(node, interval="300ms" if "old" in first else "1s")
        node.stop()
        shutil.copytree(node.data, clone.nodes[0].data)
        stamps = {path: path.read_bytes() for path in list_files(store / "owners")}
        node.start()
        original.wait_ready()
        for _ in polls(30):
            if any(path.read_bytes() != stamps.get(path) for path in list_files(store / "owners", "?" * 36)):
                break
        if "old" in first:
            node.stop()
        else:  # As if the original had not checked since the copy was made.
            node.process.send_signal(signal.SIGSTOP)
            for path in list_files(store / "owners", "?" * 36):
                path.write_bytes(stamps.get(path, b""))
        with clone:
            if "old" not in first:
                node.process.send_signal(signal.SIGCONT)
            dropper, keeper = (original, clone) if first == "original" else (clone, original)
            if first == "original":
                _wait_for_holders(store)
            _drop_and_release(dropper.nodes[0])
            if node.process is None:
                node.start()
                original.wait_ready()
            wait_until_green(keeper.nodes[0])
            assert answers(keeper.nodes[0]) == before
            _drop_and_release(keeper.nodes[0])
            assert list_kinds(store) == ["identity", "index"]


@pytest.mark.long
def test_a_copy_that_repeats_an_upload_leaves_the_files_of_the_original(tmp_path: Path) -> None:
    with _make_cluster(tmp_path, "original") as original:
        (node,), clone = original.nodes, _make_cluster(tmp_path, "clone")
        before = _create_cold_logs(node, days=2)
        blocked = tmp_path / "repos" / "r" / "cold"
        blocked.rename(tmp_path / "away")
        blocked.touch()
        refusal(node, f"ALTER TABLE logs PARTITION (day = {DAY_MS}) MOVE TO REPOSITORY r")
        assert tiers(node) == ["COLD", "UPLOADING"]
        node.stop()
        shutil.copytree(node.data, clone.nodes[0].data)
        blocked.unlink()
        (tmp_path / "away").rename(blocked)
        node.start()
        original.wait_ready()
        all_cold = "SELECT bool_and(tier = 'COLD') FROM sys.partition_tiers"
        wait_for(node, all_cold, [[True]])
        with clone:
            wait_for(clone.nodes[0], all_cold, [[True]])
            wait_until_green(clone.nodes[0])
            assert answers(clone.nodes[0]) == before
            _drop_and_release(clone.nodes[0])
        assert answers(node) == before
        _drop_and_release(node)
        wait_until_empty(blocked)


@pytest.mark.long
@pytest.mark.parametrize("is_earlier", [False, True])
def test_no_statement_of_another_cluster_or_of_a_release_deletes_cold_files(tmp_path: Path, is_earlier: bool) -> None:
    store = tmp_path / "repos" / "r"
    second = Cluster(tmp_path / "second", size=1, settings=(f"path.repo={store.parent}",))
    (other,) = second.nodes
    other.prefix = checked_out(BEFORE_COLD, tmp_path / "source") if is_earlier else ()
    with _make_cluster(tmp_path, "first") as first, second:
        (node,) = first.nodes
        before = _create_cold_logs(node, interval="1h")
        node.sql(f"CREATE SNAPSHOT r.shared ALL {WAIT}")
        options = "wait_for_completion = true, table_rename_replacement = 'kept'"
        node.sql(f"RESTORE SNAPSHOT r.shared TABLE logs WITH ({options})")
        node.sql("DROP TABLE logs")
        for _ in polls(30):
            if list_files(store / "released", "?" * 73):
                break

        def list_cold_objects() -> list[Path]:
            return [path for folder in ("cold", "holds", "released", "owners") for path in list_files(store / folder)]

        files = list_cold_objects()
        assert {path.relative_to(store).parts[0] for path in files} == {"cold", "holds", "released", "owners"}
        for path in files:
            os.utime(path, (0, 0))
        knows_cold = rows(other, "SELECT count(*) FROM information_schema.tables WHERE table_name = 'cold_caches'")
        assert knows_cold == [[0 if is_earlier else 1]]
        other.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        other.sql("CREATE TABLE t AS SELECT 1 AS n")
        other.sql(f"CREATE SNAPSHOT r.own ALL {WAIT}")
        other.sql("DROP SNAPSHOT r.own")
        assert list_cold_objects() == files
        other.sql("DROP SNAPSHOT r.shared")
        # A release postpones its cleanups until a later version has removed the contents that it cannot read.
        node.sql(f"CREATE SNAPSHOT r.brief ALL {WAIT}")
        node.sql("DROP SNAPSHOT r.brief")
        other.sql("CREATE SNAPSHOT POLICY p REPOSITORY r TABLE t WITH (schedule = '1 second', keep_count = 1)")
        seen = set[str]()
        for _ in polls(60):
            seen |= (names := {name for (name,) in rows(other, "SELECT name FROM sys.snapshots")})
            if seen - names:
                break
        assert seen - names, "the policy has dropped a snapshot"
        other.sql("DROP SNAPSHOT POLICY p")
        wait_for(other, "SELECT count(*) FROM sys.snapshots WHERE state = 'IN_PROGRESS'", [[0]])
        for (name,) in rows(other, "SELECT name FROM sys.snapshots"):
            other.sql(f'DROP SNAPSHOT r."{name}"')
        wait_until_empty(store / "data")
        other.sql("DROP REPOSITORY r")
        assert list_cold_objects() == files
        assert (tiers(node, "kept"), answers(node, "kept")) == (["COLD"], before)
        node.sql("DROP TABLE kept")
        wait_until_empty(store / "cold")


@pytest.mark.long
def test_after_an_upgrade_a_copy_keeps_the_files_of_its_silent_original_and_the_original_deletes_them(
    tmp_path: Path,
) -> None:
    store = tmp_path / "repos" / "r"
    original, clone = _make_cluster(tmp_path, "original"), _make_cluster(tmp_path, "clone")
    (node,) = original.nodes
    node.prefix = checked_out(BEFORE_IDENTITIES, tmp_path / "source")
    with original:
        before = _create_cold_logs(node)
        node.stop()
        assert "identity" not in list_kinds(store)
        shutil.copytree(node.data, clone.nodes[0].data)
        with clone:
            _drop_and_release(clone.nodes[0])
        node.prefix = ()
        node.start()
        original.wait_ready()
        wait_until_green(node)
        assert answers(node) == before
        node.sql("DROP TABLE logs")
        node.sql("DROP REPOSITORY r")
        assert list_kinds(store) == ["identity", "index"]
