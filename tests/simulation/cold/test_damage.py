"""Tests that damage to a cold file is recorded whoever finds it, and that no snapshot or policy overlooks it."""

from __future__ import annotations

from unittest import mock

import pytest
import trio

from cratepy.errors import ColdUnavailable, RepositoryFailed, RestoreFailed
from cratepy.storage.repository.directories import DirectoryStore
from tests.named_limits import limits
from tests.simulation.cold.archive import ROOT, TOTAL, WAIT, Archive, run, until


def _damage(archive: Archive, how: str = "bytes"):
    """Damage the file of the cold partition's columns, and return its path and its former content."""
    (path,) = (path for path in archive.files("cold") if path.name.startswith("columns"))
    data = archive.disk.read(path)
    if how == "lost":
        archive.disk.unlink(path)
    else:
        archive.write(path, bytes(byte ^ 1 for byte in data) if how == "bytes" else data[:-1])
    return path, data


async def _take_snapshot(archive: Archive, name: str) -> str:
    await archive.sql(f"CREATE SNAPSHOT {name} ALL {WAIT}")
    return list(archive.node.cluster.state.snapshots.values())[-1].state


async def _query(archive: Archive) -> None:
    with pytest.raises(ColdUnavailable):
        await archive.total()


async def _verify(archive: Archive) -> None:
    with pytest.raises(RepositoryFailed, match="is damaged"):
        await archive.sql("VERIFY SNAPSHOT r.before")


async def _verify_under_another_name(archive: Archive) -> None:
    await archive.sql("CREATE REPOSITORY twin TYPE fs WITH (location = 'r', readonly = true)")
    with pytest.raises(RepositoryFailed, match="is damaged"):
        await archive.sql("VERIFY SNAPSHOT twin.before")


async def _bring_back(archive: Archive) -> None:
    with pytest.raises(ColdUnavailable):
        await archive.move(1, "LOCAL")
    await archive.move(1)


async def _copy_to_another_repository(archive: Archive) -> None:
    await archive.sql("CREATE REPOSITORY other TYPE fs WITH (location = 'other')")
    assert await _take_snapshot(archive, "other.copy") == "PARTIAL"


async def _scrub(archive: Archive) -> None:
    await archive.sql("SET GLOBAL PERSISTENT cluster.cold.scrub_interval = '10s'")
    await trio.sleep(15)


@pytest.mark.parametrize(
    ("find", "how"),
    [
        *((find, "bytes") for find in (_query, _verify, _verify_under_another_name, _bring_back, _scrub)),
        (_copy_to_another_repository, "short"),
        (_query, "lost"),
    ],
)
def test_no_snapshot_succeeds_with_a_damaged_file_until_that_is_repaired(find, how: str) -> None:
    async def script(archive: Archive) -> None:
        assert await _take_snapshot(archive, "r.before") == "SUCCESS"
        path, data = _damage(archive, how)
        await find(archive)
        assert await _take_snapshot(archive, "r.damaged") == "PARTIAL"
        assert [cold.damaged for cold in archive.tiers()] == [(str(path.relative_to(ROOT)),)]
        assert "Affected: doc.t." in archive.failed_checks()[124]
        archive.write(path, data)
        assert await _take_snapshot(archive, "r.repaired") == "SUCCESS"
        assert (124 in archive.failed_checks(), archive.files("damaged")) == (False, [])
        assert await archive.total() == TOTAL

    run(script)


def test_a_policy_keeps_its_snapshots_and_a_restore_fails_while_they_list_a_damaged_file() -> None:
    async def script(archive: Archive) -> None:
        def get_policy():
            return archive.node.cluster.state.snapshot_policies["p"]

        await archive.sql("CREATE SNAPSHOT POLICY p REPOSITORY r ALL WITH (schedule = '1 day', keep_count = 1)")
        await until(lambda: get_policy().outcomes.last_good)
        name = get_policy().outcomes.last_good.name
        _damage(archive)
        await _query(archive)
        await until(lambda: not get_policy().outcomes.last_good, timeout_s=2 * limits.REPOSITORY_SURVEY_S)
        await archive.sql("ALTER SNAPSHOT POLICY p RUN")
        await until(lambda: get_policy().outcomes.failures)
        await trio.sleep(5)
        assert (len(archive.files("snapshots")), 111 in archive.failed_checks()) == (2, True)
        await archive.sql("DROP TABLE t")
        with pytest.raises(RestoreFailed, match="checksum does not match"):
            await archive.sql(f'RESTORE SNAPSHOT r."{name}" TABLE t {WAIT}')

    run(script, nodes=3)


def test_the_marks_are_deleted_with_the_partition() -> None:
    async def script(archive: Archive) -> None:
        _damage(archive, "lost")
        await _query(archive)
        await until(lambda: archive.files("damaged"))
        await archive.sql("DROP TABLE t")
        await until(lambda: archive.folders() == {"identity", "index"})

    run(script)


def test_a_garbled_reply_is_no_damage() -> None:
    async def script(archive: Archive) -> None:
        with mock.patch.object(DirectoryStore, "read_range", lambda _store, _name, _start, size: b"?" * size):
            await _query(archive)
            await trio.sleep(5)
        assert (archive.failed_checks(), archive.files("damaged")) == ({}, [])

    run(script)


def test_the_scrub_reads_each_byte_once_in_its_interval_at_its_rate_and_lists_the_files_in_between() -> None:
    async def script(archive: Archive) -> None:
        pieces, reads = DirectoryStore.pieces, []

        def record(store, name, size, **options):
            reads.append((archive.world.now(), size))
            return pieces(store, name, size, **options)

        stored = sum(archive.disk.size(path) for path in archive.files("cold") if not path.name.startswith("contents"))
        rate = stored // 10
        with (
            mock.patch.object(DirectoryStore, "pieces", record),
            mock.patch.multiple(limits, SCRUB_FIRST_S=5.0, SCRUB_INTERVAL_S=20.0, SCRUB_BYTES_PER_S=rate),
        ):
            await until(lambda: archive.tiers()[0].scrubbed_ms)
            assert trio.current_time() - reads[0][0] >= stored / rate - limits.REPOSITORY_BURST_S
            await archive.start(archive.stop())
            await trio.sleep(50)
            assert sum(size for _, size in reads) == stored
            path, data = _damage(archive, "short")
            await until(lambda: 124 in archive.failed_checks())
            archive.write(path, data)
            await until(lambda: 124 not in archive.failed_checks())

    run(script)
