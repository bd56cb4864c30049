"""Applies the changes of a :class:`ColdOwner`, which tells a cluster from a copy of its data directories."""

from __future__ import annotations

import uuid

from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.metadata.cold_releases import prune_former
from cratepy.cluster.metadata.table_commands import with_definitions
from cratepy.model.catalog.cold_tier import COPY_CHECK_INTERVAL, ColdTier
from cratepy.model.cluster.commands import UpdateColdOwner
from cratepy.model.cluster.state import ClusterState


def read_check_interval_s(state: ClusterState) -> float:
    given = state.setting(COPY_CHECK_INTERVAL)
    return float(limits.COLD_COPY_CHECK_MS if given is None else given) / 1000


def update_owner(state: ClusterState, command: UpdateColdOwner) -> ClusterState:
    """Replace or remove a repository's record, unless it has changed since the master looked."""
    name, old, new = command.repository, command.expected, command.changed
    is_known = name in state.repositories or name in state.former_repositories
    if not is_known or state.cold_owners.get(name) != old:
        return state
    others = {key: owner for key, owner in state.cold_owners.items() if key != name}
    state = replace(state, cold_owners=others if new is None else others | {name: new})
    if old is None or new is None or old.id == new.id:
        return prune_former(state)
    # The old holders now belong to the other cluster, which alone may release them.
    releases = {holder: release for holder, release in state.cold_releases.items() if release.repository != name}
    changed = tuple(
        replace(table.definition, cold=_rename_holder(cold, new.id))
        for table in state.tables.values()
        if (cold := table.definition.cold) is not None and cold.repository == name
    )
    return with_definitions(replace(state, cold_releases=releases), changed)


def _rename_holder(cold: ColdTier, owner_id: str) -> ColdTier:
    """Give a partition a holder that no other cluster has. An upload starts again, in a folder of its own."""
    holder = str(uuid.uuid5(uuid.NAMESPACE_OID, f"{owner_id}/{cold.holder}"))
    if cold.phase != "uploading":
        return replace(cold, holder=holder)
    return replace(cold, id=holder, holder=holder, manifests=(b"",) * len(cold.manifests), size_bytes=0)
