"""Lists what a snapshot leaves out on purpose, and tells the operator of a restore how to bring it back.

These objects have secrets, or would let a restored copy act on the systems of the original. A snapshot has only their
kinds and names.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final

from cratepy import limits
from cratepy.model.catalog.catalog_objects import ForeignServer, ForeignTable, Receiver, UserMapping
from cratepy.model.catalog.names import AUDIT_LOG
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.state import ClusterState
from cratepy.storage.repository.layout import Omission

#: The step that brings each kind back, in an order in which they can be taken. Snapshots store these keys.
STEPS: Final = {
    "repositories": "Run CREATE REPOSITORY, with the secrets of a bucket",
    "write access to repositories": "Unless this is a drill, run ALTER REPOSITORY … SET (readonly = false)",
    "snapshot policies": "Unless this is a drill, run CREATE SNAPSHOT POLICY",
    "receivers": "Unless this is a drill, run CREATE RECEIVER with their secrets. Until then, they get no alerts",
    "foreign servers": "Run CREATE SERVER",
    "user mappings": "Run CREATE USER MAPPING with their passwords",
    "foreign tables": "Run CREATE FOREIGN TABLE or IMPORT FOREIGN SCHEMA",
    "publications": "Run CREATE PUBLICATION, and let the subscribers subscribe again",
    "subscriptions": "Their tables are ordinary tables now. Drop those, and run CREATE SUBSCRIPTION with the password",
    "transient settings": "Run SET GLOBAL",
    "the audit log": "Restore it from a snapshot of its own",
}
#: The warning for a snapshot that has no list.
OF_EARLIER_VERSION: Final = (
    "The snapshot was made by an earlier version. It has no sequences, empty schemas, repositories, snapshot policies, "
    "receivers, foreign tables, publications or subscriptions, so create those that you need. Serial and identity "
    "columns continue after their highest values"
)


def list_omissions(state: ClusterState) -> Iterator[Omission]:
    """Yield everything in the cluster that users have made, and that a snapshot of ALL does not have."""
    for name, repository in state.repositories.items():
        yield Omission("repositories", name)
        if not repository.is_read_only:
            yield Omission("write access to repositories", name)
    yield from (Omission("snapshot policies", name) for name in state.snapshot_policies)
    yield from (Omission("publications", name) for name in state.publications)
    yield from (Omission("subscriptions", name) for name in state.subscriptions)
    yield from (Omission("transient settings", name) for name in state.settings_transient)
    for known in state.objects.values():
        match known:
            case Receiver():
                yield Omission("receivers", known.name.name, known.name.schema)
            case ForeignServer():
                yield Omission("foreign servers", known.name.name)
            case UserMapping():
                yield Omission("user mappings", f"{known.name.name} on {known.server}")
            case ForeignTable():
                yield Omission("foreign tables", known.name.name, known.name.schema)
    if state.table(AUDIT_LOG) is not None:
        yield Omission("the audit log", AUDIT_LOG.name, AUDIT_LOG.schema)


def describe_omissions(saved: Iterable[Omission], state: ClusterState, access: Access) -> Iterator[str]:
    """Yield a warning for each kind of which the snapshot's cluster had something that this cluster lacks."""
    missing = set(saved).difference(list_omissions(state))
    # A repository that is missing altogether needs only one step.
    missing -= {Omission("write access to repositories", item.name) for item in missing if item.kind == "repositories"}
    for kind, step in STEPS.items():
        of_kind = [item for item in missing if item.kind == kind]
        names = [".".join(filter(None, (item.schema, item.name))) for item in of_kind if _is_visible(item, access)]
        if names:
            yield f"A snapshot does not have {kind}: {join_names(names)}. {step}"
        elif of_kind:
            yield f"A snapshot does not have {kind}. {step}"


def _is_visible(item: Omission, access: Access) -> bool:
    return access.may("AL") and (not item.schema or access.may("DDL", item.schema, item.name))


def join_names(names: Collection[str]) -> str:
    """Join names for a warning, and abbreviate a long list."""
    shown = ", ".join(sorted(names)[: limits.RESTORE_WARNINGS_MAX])
    others = len(names) - limits.RESTORE_WARNINGS_MAX
    return f"{shown} and {others} more" if others > 0 else shown
