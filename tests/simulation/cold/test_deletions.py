"""Tests that the files of dropped partitions are deleted in the end, and that a copy of a cluster deletes none."""

from __future__ import annotations

import dataclasses
from unittest import mock

import pytest
import trio
from msgspec.structs import replace

from cratepy.errors import RepositoryInUse, RepositoryUnknown, ResourceUnknown, SQLParseError
from cratepy.model.cluster.commands import UpdateColdOwner
from tests.named_limits import limits
from tests.simulation.cold.archive import CREATE_REPOSITORY, ROOT, TOTAL, WAIT, Archive, run, until
from tests.simulation.nodes.node import Process

RELEASE = "ALTER REPOSITORY r RELEASE LOST CLUSTER"
RESTORE = f"RESTORE SNAPSHOT r.s TABLE t {WAIT}"
#: Three of the intervals at which the clusters write their stamps have passed by then.
SILENCE_S = 20


async def _wait_until_clean(archive: Archive) -> None:
    """Wait until neither the repository nor the cluster state has anything left of cold partitions."""

    def is_clean() -> bool:
        state = archive.node.cluster.state
        has_work = state.cold_releases or state.cold_owners or state.former_repositories
        return archive.folders() == {"identity", "index"} and not has_work

    await until(is_clean)
    assert archive.failed_checks() == {}


@pytest.mark.parametrize(
    ("leave", "come_back"),
    [
        ("DROP REPOSITORY r", "CREATE REPOSITORY renamed TYPE fs WITH (location = 'r')"),
        ("ALTER REPOSITORY r SET (location = 'elsewhere')", "ALTER REPOSITORY r SET (location = 'r')"),
        ("ALTER REPOSITORY r SET (readonly = true)", "ALTER REPOSITORY r RESET readonly"),
    ],
)
def test_pending_deletions_outlast_a_change_of_the_repository_and_a_restart(leave: str, come_back: str) -> None:
    async def script(archive: Archive) -> None:
        files = archive.files("cold")
        with archive.unmounted():
            await archive.sql("DROP TABLE t")
            await until(lambda: "r (deleting fails" in archive.failed_checks().get(125, ""))
            assert "still has files of dropped cold partitions" in await archive.warnings(leave)
        await archive.start(archive.stop())
        await archive.sql("CREATE REPOSITORY unrelated TYPE fs WITH (location = 'unrelated')")
        await trio.sleep(SILENCE_S)
        assert "r (it was dropped or changed" in archive.failed_checks()[125]
        assert archive.files("cold") == files
        await archive.sql(come_back)
        await _wait_until_clean(archive)

    run(script)


def test_an_operator_can_give_up_the_deletions_of_a_dropped_repository() -> None:
    async def script(archive: Archive) -> None:
        archive.unmount()
        await archive.sql("DROP TABLE t", "DROP REPOSITORY r", "ALTER REPOSITORY r FORGET DELETIONS")
        state = archive.node.cluster.state
        assert (state.cold_releases, state.cold_owners, state.former_repositories) == ({}, {}, {})
        with pytest.raises(RepositoryUnknown):
            await archive.sql("ALTER REPOSITORY r FORGET DELETIONS")

    run(script)


def test_a_deletion_stays_pending_while_a_damaged_snapshot_keeps_the_cleanup_from_running() -> None:
    async def script(archive: Archive) -> None:
        await archive.sql("CREATE TABLE u AS SELECT 1 AS id", f"CREATE SNAPSHOT r.s TABLE u {WAIT}")
        archive.write(archive.files("contents")[0], b"damaged")
        await archive.sql("DROP TABLE t")
        await until(lambda: 125 in archive.failed_checks())
        await archive.sql("DROP SNAPSHOT r.s")
        await _wait_until_clean(archive)

    run(script)


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_copy_deletes_nothing_of_a_silent_original_however_short_its_interval(nodes: int) -> None:
    async def script(archive: Archive) -> None:
        await trio.sleep(SILENCE_S)
        disks, files = archive.stop(), archive.files("cold")
        await archive.start(disks, place="other machine:boot")
        await archive.sql("SET GLOBAL PERSISTENT cluster.cold.copy_check_interval = '500ms'", "DROP TABLE t")
        await trio.sleep(SILENCE_S)
        assert "moved or copied" in archive.failed_checks()[125]
        await archive.sql("ALTER REPOSITORY r FORGET DELETIONS", "DROP REPOSITORY r")
        assert (archive.files("cold"), archive.failed_checks()) == (files, {})
        archive.stop()
        await archive.start(disks, place="machine:later boot")
        assert await archive.total() == TOTAL
        await archive.sql("DROP TABLE t")
        await _wait_until_clean(archive)

    run(script, nodes=nodes)


def test_a_clone_of_the_machine_waits_for_the_original_s_interval_and_not_its_own() -> None:
    async def script(archive: Archive) -> None:
        await archive.sql("SET GLOBAL PERSISTENT cluster.cold.copy_check_interval = '30s'")
        await trio.sleep(31)
        await archive.start(archive.stop(), place="machine:later boot")
        await archive.sql("SET GLOBAL PERSISTENT cluster.cold.copy_check_interval = '1s'", "DROP TABLE t")
        await trio.sleep(limits.COLD_COPY_CHECKS * 30 - 10)
        assert archive.files("cold")
        await _wait_until_clean(archive)

    run(script)


@pytest.mark.parametrize("copied", ["", "files", "disk"])
def test_a_state_of_an_earlier_version_counts_as_a_copy_with_newer_files_or_another_address(copied: str) -> None:
    async def script(archive: Archive) -> None:
        (cold,), cluster = archive.tiers(), archive.node.cluster
        await until(lambda: archive.files("owners"))
        await trio.sleep(1)
        owner = cluster.state.cold_owners["r"]
        changed = replace(owner, locations=(), interval_ms=0)
        await cluster.submit(UpdateColdOwner(repository="r", expected=owner, changed=changed))
        disks = archive.stop()
        archive.disk.unlink(ROOT / "owners" / f"{owner.id}.holders")
        options = Process._options

        def publish(process: Process):
            return dataclasses.replace(options(process), publish_host="clone" if copied == "disk" else process.name)

        with mock.patch.object(Process, "_options", publish):
            await archive.start(disks, since_ms=cold.since_ms + (1000 if copied == "files" else -1000))
        await archive.sql("DROP TABLE t")
        if copied:
            await trio.sleep(2 * SILENCE_S)
            assert archive.files("cold")
            assert await archive.sql(RELEASE) == 1
        await _wait_until_clean(archive)

    run(script)


def test_a_moved_cluster_keeps_its_rows_when_it_releases_its_past() -> None:
    async def script(archive: Archive) -> None:
        for place in ("second:boot", "third:boot"):
            await trio.sleep(SILENCE_S)
            await archive.start(archive.stop(), place=place)
        await until(lambda: len(archive.node.cluster.state.cold_owners["r"].predecessors) == 2)
        first, second = archive.node.cluster.state.cold_owners["r"].predecessors
        with pytest.raises(RepositoryInUse, match="counts as lost only after"):
            await archive.sql(f"{RELEASE} '{second}'")
        await trio.sleep(SILENCE_S)
        with pytest.raises(RepositoryInUse, match="Several other clusters"):
            await archive.sql(RELEASE)
        assert await archive.sql(f"{RELEASE} '{first}', '{second}'") == 2
        assert (await archive.total(), archive.failed_checks()) == (TOTAL, {})
        await archive.sql("DROP TABLE t")
        await _wait_until_clean(archive)

    run(script)


@pytest.mark.parametrize("has_roster", [True, False])
def test_after_a_disaster_one_statement_releases_the_files_of_the_lost_cluster(has_roster: bool) -> None:
    async def script(archive: Archive) -> None:
        await archive.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")
        await archive.move(2)  # No snapshot knows of these files.
        await trio.sleep(1)
        archive.stop()
        for roster in () if has_roster else [path for path in archive.files("owners") if path.suffix == ".holders"]:
            archive.disk.unlink(roster)
        await trio.sleep(SILENCE_S if has_roster else limits.COLD_UNCLAIMED_AGE_S)
        await archive.start({}, place="new machine:boot")
        assert "Another cluster keeps cold partitions" in await archive.warnings(CREATE_REPOSITORY)
        await archive.sql(RESTORE, "DROP SNAPSHOT r.s")
        assert await archive.sql(RELEASE) == 2
        (cold,) = archive.tiers()
        assert {path.relative_to(ROOT).parts[1] for path in archive.files("cold")} == {cold.id}
        assert await archive.total() == TOTAL
        await archive.sql("DROP TABLE t")
        await _wait_until_clean(archive)

    run(script)


@pytest.mark.parametrize("keeper", ["a snapshot", "a restored partition"])
def test_a_release_names_the_partitions_that_nothing_keeps_and_a_dry_run_only_lists_them(keeper: str) -> None:
    dry_run = f"{RELEASE} WITH (dry_run = true)"

    async def script(archive: Archive) -> None:
        await archive.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}", "INSERT INTO t VALUES (3, 1), (3, 2)")
        await archive.move(3)
        await trio.sleep(1)
        archive.stop()
        await trio.sleep(SILENCE_S)
        await archive.start({}, place="new machine:boot")
        await archive.sql(CREATE_REPOSITORY)
        if keeper == "a restored partition":
            await archive.sql(RESTORE, "DROP SNAPSHOT r.s")
        before = archive.files("cold")
        with pytest.raises(SQLParseError, match="dryrun"):
            await archive.sql(f"{RELEASE} WITH (dryrun = true)")
        with pytest.raises(SQLParseError):
            await archive.sql(f"{RELEASE} WITH (dry_run = NULL)")
        ((*partition, size_bytes, folder),) = await archive.sql(dry_run)
        assert (partition, size_bytes > 0) == (["doc", "t", {"day": 3}, 2], True)
        assert (archive.files("cold"), archive.files("released")) == (before, [])
        listed = archive.files(folder)
        warnings = await archive.warnings(RELEASE)
        assert "partition {'day': 3} of doc.t (2 rows) are deleted" in warnings
        assert "{'day': 1}" not in warnings
        assert set(before) - set(archive.files("cold")) == set(listed) != set()
        assert await archive.sql(dry_run) == []

    run(script)


def test_of_several_other_clusters_only_the_named_one_is_released() -> None:
    async def script(archive: Archive) -> None:
        await archive.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")
        lost_id = archive.node.cluster.state.cold_owners["r"].id
        archive.stop()
        await archive.start({}, place="neighbour:boot")
        await archive.sql(CREATE_REPOSITORY, RESTORE, "DROP SNAPSHOT r.s")
        await archive.move(2)
        await trio.sleep(1)
        neighbour = archive.stop()
        await trio.sleep(limits.COLD_UNCLAIMED_AGE_S)
        await archive.start({}, place="third:boot")
        await archive.sql(CREATE_REPOSITORY)
        with pytest.raises(RepositoryInUse, match=f"Several other clusters.*{lost_id}"):
            await archive.sql(RELEASE)
        with pytest.raises(ResourceUnknown, match=lost_id):
            await archive.sql(f"{RELEASE} '../index'")
        assert await archive.sql(f"{RELEASE} '{lost_id}'") == 1
        archive.stop()
        await archive.start(neighbour, place="neighbour:boot")
        assert await archive.total() == TOTAL

    run(script)


def test_a_copy_that_has_moved_releases_its_own_past_and_not_the_original() -> None:
    async def script(archive: Archive) -> None:
        await trio.sleep(SILENCE_S)
        original = archive.stop()
        await archive.start(original, place="copy:boot")
        await until(lambda: 125 in archive.failed_checks())
        await archive.sql("ALTER REPOSITORY r FORGET DELETIONS")
        await trio.sleep(SILENCE_S)
        await archive.start(archive.stop(), place="moved copy:boot")
        await trio.sleep(SILENCE_S)
        assert await archive.sql("DROP TABLE t", RELEASE) == 1
        await trio.sleep(SILENCE_S)
        archive.stop()
        await archive.start(original)
        assert await archive.total() == TOTAL

    run(script)


def test_a_copy_releases_nothing_before_it_has_found_out_that_it_is_one() -> None:
    async def script(archive: Archive) -> None:
        await archive.sql("SET GLOBAL PERSISTENT cluster.cold.copy_check_interval = '1h'")
        await trio.sleep(1)
        early = archive.stop()
        await archive.start(early)
        await archive.move(2)
        await trio.sleep(limits.COLD_UNCLAIMED_AGE_S)
        archive.stop()
        files = archive.files("cold")
        with archive.unmounted():
            await archive.start(early, place="copy:boot")
            await trio.sleep(1)
        with pytest.raises(RepositoryInUse, match="still finding out"):
            await archive.sql(RELEASE)
        assert archive.files("cold") == files

    run(script)


def test_a_mirror_of_a_dropped_repository_does_not_take_over_its_deletions() -> None:
    async def script(archive: Archive) -> None:
        mirror = ROOT.with_name("mirror")
        for path in archive.files():
            archive.write(mirror / path.relative_to(ROOT), archive.disk.read(path))
        await archive.sql("CREATE REPOSITORY mirror TYPE fs WITH (location = 'mirror')")
        with archive.unmounted():
            await archive.sql("DROP TABLE t")
            assert "still has files of dropped cold partitions" in await archive.warnings("DROP REPOSITORY r")
        await trio.sleep(SILENCE_S)
        await archive.sql(CREATE_REPOSITORY)
        await _wait_until_clean(archive)
        assert archive.files("cold", mirror)

    run(script)
