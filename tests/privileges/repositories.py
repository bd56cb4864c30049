"""Creates repositories that need an operator, so that the statements which repair them have an effect."""

from __future__ import annotations

import shutil
import uuid
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from cratepy.errors import StoreUnavailable
from cratepy.model.catalog.cold_tier import ColdOwner
from cratepy.model.cluster.commands import UpdateColdOwner
from cratepy.storage.repository.directories import DirectoryStore
from cratepy.storage.repository.owners import Roster, read_roster, write_roster

if TYPE_CHECKING:
    from tests.privileges.node import LocalNode

_OWN_ID, _OTHER_ID = str(uuid.UUID(int=1)), str(uuid.UUID(int=2))


async def create_troubled_repositories(node: LocalNode, directory: Path) -> None:
    """Create three repositories in states that no background task changes.

    ``emptied`` has lost its identity, ``dropped`` has pending deletions, and ``inherited`` knows of a lost cluster.
    """
    for name in ("emptied", "dropped", "inherited"):
        await node.run(f"CREATE REPOSITORY {name} TYPE fs WITH (location = '{name}')")
    shutil.rmtree(directory / "emptied" / "identity")

    # With this interval, the other cluster counts as lost at once.
    roster = Roster(cluster_name="lost", cluster_uuid=_OTHER_ID, interval_ms=0, holders={})
    write_roster(DirectoryStore(directory / "inherited", writer=_OTHER_ID), _OTHER_ID, roster)

    dropped = DirectoryStore(directory / "dropped", writer=_OTHER_ID)
    write_roster(dropped, _OTHER_ID, roster)
    owner = ColdOwner(id=_OWN_ID, predecessors=(_OTHER_ID,))
    await node.cluster.submit(UpdateColdOwner(repository="dropped", expected=None, changed=owner))
    with trio.fail_after(60):  # The roster is the last file that the master's check writes.
        while not _has_roster(dropped):  # noqa: ASYNC110 - no event announces a file
            await trio.sleep(0.01)
    await node.run("DROP REPOSITORY dropped")


def _has_roster(store) -> bool:
    try:
        return read_roster(store, _OWN_ID) is not None
    except StoreUnavailable:  # The file has appeared between the read and the listing that confirms its absence.
        return False
