"""Finds what the checks of cold partitions report: damaged files, and deletions that do not get on."""

from __future__ import annotations

from cratepy.cluster.metadata.cold_releases import find_repository, get_shown_name, has_pending_deletions
from cratepy.execution.system.shown_names import ShownNames
from cratepy.model.cluster.state import ClusterState


def list_damaged_tables(state: ClusterState) -> list[str]:
    """Return the names of the tables that have a cold partition with a damaged file."""
    definitions = (table.definition for table in state.tables.values())
    return sorted({str(table.name) for table in definitions if table.cold is not None and table.cold.damaged})


def list_waiting_deletions(state: ClusterState, names: ShownNames) -> list[str]:
    """Describe each repository in which cold files stay until an operator acts, and say what there is to do."""
    waiting = set[tuple[str, str]]()
    for key, former in state.former_repositories.items():
        if find_repository(state, key) is None and has_pending_deletions(state, key):
            advice = "register its location again, or give them up with ALTER REPOSITORY … FORGET DELETIONS"
            waiting.add((former.name, f"it was dropped or changed: {advice}"))
    for key in {release.repository for release in state.cold_releases.values() if release.is_stalled}:
        if (name := find_repository(state, key)) is not None:
            waiting.add((name, "deleting fails: see sys.background_tasks"))
    for key, owner in state.cold_owners.items():
        if owner.predecessors:
            ids = ", ".join(f"'{earlier}'" for earlier in owner.predecessors)
            advice = (
                f"files are kept for {ids}, from which this cluster was moved or copied: "
                "run ALTER REPOSITORY … RELEASE LOST CLUSTER if that is gone for good, or FORGET DELETIONS if it lives"
            )
            waiting.add((get_shown_name(state, key), advice))
    return sorted(f"{names.show('repository', name)} ({advice})" for name, advice in waiting)
