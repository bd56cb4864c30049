"""Tests that an empty directory or another repository is never taken for a repository."""

from __future__ import annotations

from contextlib import nullcontext
from unittest import mock

import pytest
import trio
from msgspec.structs import replace

from cratepy.errors import ColdUnavailable, CrateError, RepositoryFailed, SnapshotFailed
from cratepy.model.cluster.commands import PutRepository
from cratepy.storage.repository import cold_files
from cratepy.storage.repository.directories import DirectoryStore
from tests.named_limits import limits
from tests.simulation.cold.archive import ROOT, TOTAL, WAIT, Archive, run, until

STRANGER = "lacks the repository's identity"


def _phases(archive: Archive) -> list[str]:
    return sorted(cold.phase for cold in archive.tiers())


async def _restart_as_after_an_upgrade(archive: Archive, *, is_mounted: bool = True) -> None:
    """Take the identity out of the cluster state and the repository, as version 0.3.0 has left both."""
    disks = archive.stop()
    archive.disk.remove_tree(ROOT / "identity")
    if not is_mounted:
        archive.unmount()
    with mock.patch("cratepy.shards.snapshots.identities._is_upgraded", return_value=False):
        await archive.start(disks)
        repository = replace(archive.node.cluster.state.repositories["r"], identity="")
        with mock.patch(
            "cratepy.cluster.metadata.snapshots._put_repository",
            lambda state, _: replace(state, repositories={"r": repository}),
        ):
            await archive.node.cluster.submit(PutRepository(repository=repository))
    await archive.sql("CREATE TABLE changes_the_state (id int)")


@pytest.mark.parametrize("nodes", [1, 3])
def test_nothing_is_written_to_an_empty_mount_point_and_the_work_resumes_with_the_share(nodes: int) -> None:
    async def script(archive: Archive) -> None:
        with archive.unmounted():
            with pytest.raises(SnapshotFailed, match=STRANGER):
                await archive.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")
            with pytest.raises(ColdUnavailable, match=STRANGER):
                await archive.move(2)
            with pytest.raises(RepositoryFailed, match=STRANGER):
                await archive.sql("ALTER REPOSITORY r SET (compress = false)")
            with pytest.raises(ColdUnavailable):
                await archive.total()
            await trio.sleep(10)
            assert (archive.files(), _phases(archive)) == ([], ["cold", "uploading"])
            assert not any(cold.damaged for cold in archive.tiers())
        await until(lambda: _phases(archive) == ["cold", "cold"])
        assert await archive.total() == TOTAL

    run(script, nodes=nodes)


@pytest.mark.parametrize("is_back_in_time", [False, True])
def test_a_share_that_goes_during_an_upload_leaves_the_rows_local(is_back_in_time: bool) -> None:
    async def script(archive: Archive) -> None:
        upload, describe, steps = cold_files.upload_file, cold_files.describe_shard, ["unmount"]

        def unmount_and_upload(*args, **options):
            if steps == ["unmount"]:
                archive.unmount()
                steps.append("mount")
            return upload(*args, **options)

        def mount_and_describe(*args):
            if is_back_in_time and steps[-1] == "mount":
                archive.mount()
                steps.append("done")
            return describe(*args)

        with mock.patch.multiple(cold_files, upload_file=unmount_and_upload, describe_shard=mount_and_describe):
            if is_back_in_time:
                await archive.move(2)
            else:
                with pytest.raises(ColdUnavailable, match=STRANGER):
                    await archive.move(2)
                archive.mount()
        await until(lambda: _phases(archive) == ["cold", "cold"])
        assert await archive.total() == TOTAL

    run(script)


def test_another_repository_in_the_same_place_is_refused() -> None:
    async def script(archive: Archive) -> None:
        await archive.sql("CREATE REPOSITORY other TYPE fs WITH (location = 'other')", "DROP REPOSITORY other")
        archive.disk.rename(ROOT, ROOT.with_name("away"))
        archive.disk.rename(ROOT.with_name("other"), ROOT)
        with pytest.raises(ColdUnavailable, match=STRANGER):
            await archive.move(2)

    run(script)


def test_an_operator_can_accept_an_emptied_location_once_no_partition_needs_its_files() -> None:
    async def script(archive: Archive) -> None:
        archive.unmount()
        with pytest.raises(RepositoryFailed, match="has cold partitions whose files are not at this location"):
            await archive.sql("ALTER REPOSITORY r RESET identity")
        assert archive.files() == []
        await archive.sql("DELETE FROM t WHERE day = 1", "ALTER REPOSITORY r RESET identity")
        await archive.move(2)
        await until(lambda: not archive.node.cluster.state.cold_releases)
        assert await archive.total() == 10
        with pytest.raises(CrateError, match="not supported"):
            await archive.sql("ALTER REPOSITORY r SET (identity = 'mine')")

    run(script)


def test_two_names_of_one_location_and_a_second_registration_share_its_identity() -> None:
    async def script(archive: Archive) -> None:
        await archive.sql(
            "CREATE REPOSITORY second TYPE fs WITH (location = 'r', readonly = true)",
            "ALTER REPOSITORY second SET (readonly = false)",
            "CREATE REPOSITORY third TYPE fs WITH (location = 'r')",
        )
        (mark,) = archive.files("identity")
        assert {repository.identity for repository in archive.node.cluster.state.repositories.values()} == {mark.name}

    run(script)


@pytest.mark.parametrize("is_mounted", [True, False])
def test_a_repository_of_an_earlier_version_gets_its_identity_only_where_its_files_are(is_mounted: bool) -> None:
    async def script(archive: Archive) -> None:
        await _restart_as_after_an_upgrade(archive, is_mounted=is_mounted)
        if not is_mounted:
            with pytest.raises(ColdUnavailable, match=STRANGER):
                await archive.move(2)
            assert (archive.files(), archive.node.cluster.state.repositories["r"].identity) == ([], "")
            archive.mount()
        await until(lambda: archive.node.cluster.state.repositories["r"].identity)
        assert [mark.name for mark in archive.files("identity")] == [
            archive.node.cluster.state.repositories["r"].identity
        ]
        assert await archive.total() == TOTAL

    run(script)


def test_a_full_repository_of_an_earlier_version_can_still_drop_a_snapshot() -> None:
    async def script(archive: Archive) -> None:
        await archive.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")
        put = DirectoryStore.put

        def put_unless_full(store, name, pieces, size):
            if archive.files("snapshots"):
                raise RepositoryFailed("No space left on device")
            put(store, name, pieces, size)

        with mock.patch.object(DirectoryStore, "put", put_unless_full):
            await _restart_as_after_an_upgrade(archive)
            await archive.sql("DROP SNAPSHOT r.s")
            await until(lambda: archive.node.cluster.state.repositories["r"].identity)

    run(script)


@pytest.mark.parametrize("found", ["a mark", "snapshots without a mark", "an empty mount point"])
def test_a_read_only_repository_becomes_writable_only_at_the_location_that_it_has_read(found: str) -> None:
    make_writable = "ALTER REPOSITORY r SET (readonly = false)"

    async def script(archive: Archive) -> None:
        await archive.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")
        archive.stop()
        if found == "snapshots without a mark":
            archive.disk.remove_tree(ROOT / "identity")
        await archive.start({}, place="new machine:boot")
        files = archive.files()
        with archive.unmounted() if found == "an empty mount point" else nullcontext():
            await archive.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r', readonly = true)")
        if found == "an empty mount point":  # Like a repository that version 0.4.0 has registered, it has no identity.
            await trio.sleep(limits.REPOSITORY_ADOPTION_RETRY_S + 1)
        assert archive.files() == files
        with archive.unmounted():
            with pytest.raises(RepositoryFailed, match=STRANGER):
                await archive.sql(make_writable)
            assert archive.files() == []
        await archive.sql(f"RESTORE SNAPSHOT r.s ALL {WAIT}", make_writable)
        await archive.move(2)
        assert (_phases(archive), await archive.total()) == (["cold"], TOTAL)

    run(script)


def test_a_read_only_repository_becomes_writable_if_it_was_always_empty_or_was_emptied_on_purpose() -> None:
    async def script(archive: Archive) -> None:
        await archive.sql("CREATE REPOSITORY emptied TYPE fs WITH (location = 'r', readonly = true)")
        with archive.unmounted():
            await archive.sql("CREATE REPOSITORY empty TYPE fs WITH (location = 'r', readonly = true)")
            await archive.sql("ALTER REPOSITORY empty RESET readonly")
            with pytest.raises(RepositoryFailed, match=r"RESET \(identity, readonly\)"):
                await archive.sql("ALTER REPOSITORY emptied RESET readonly")
            await archive.sql("ALTER REPOSITORY emptied RESET (identity, readonly)")

    run(script)
