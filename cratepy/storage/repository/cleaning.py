"""Removes the repository objects that no snapshot needs, without endangering snapshots in progress.

A snapshot relies on files already in the repository long before its head lists them. So both snapshots and cleanups
first write a **claim** (a lease object) and then look for claims of the other kind. If two start at the same time, at
least one sees the other: a cleanup gives up immediately, and a snapshot waits. The next cleanup removes whatever was
skipped.

A claim is renewed every ``REPOSITORY_CLAIM_RENEWED_S`` and expires after ``REPOSITORY_CLAIM_S`` by the repository's
clock, so there is no need to know whether its owner is dead or just slow. A slow owner knows from its own clock that
the claim may have expired, and stops relying on it. This also works between clusters, and between a master and its
successor.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Final, Literal

from cratepy import limits
from cratepy.clock import Clock
from cratepy.errors import RepositoryFailed
from cratepy.records import dataclass
from cratepy.storage.repository.layout import CONTENTS, DATA, HEADS, SnapshotLibrary, data_names
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectMissing, ObjectStore, StoredObject

CLAIMS: Final = "claims"
ClaimKind = Literal["snapshot", "cleaning"]


class Claim:
    """A lease object in the repository that announces a running snapshot or cleanup. Use it on worker threads."""

    def __init__(self, store: ObjectStore, kind: ClaimKind, *, id: str, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._key = f"{CLAIMS}/{kind}-{id}"
        #: The time just before the claim was last written.
        self._written_at: float | None = None
        self._was_late = False

    def renew(self) -> None:
        """Write or renew the object in the repository that tells other nodes that this one is using it.

        If the claim may have expired meanwhile it stays invalid, because a cleanup may have run.
        """
        begun_at = self._clock.monotonic()
        self._was_late = self._was_late or self._is_late
        self._store.put(self._key, [b"claimed"], len(b"claimed"))
        self._written_at = begun_at

    @property
    def _is_late(self) -> bool:
        """Return True if the claim could expire before a request that starts now has finished."""
        # Allow for a request that starts now and is still in flight when it times out.
        good_s = limits.REPOSITORY_CLAIM_S - limits.REPOSITORY_RETRY_S - limits.REPOSITORY_REQUEST_S
        return self._written_at is not None and self._clock.monotonic() - self._written_at >= good_s

    @property
    def is_due(self) -> bool:
        """Return True if it is time to renew the claim."""
        written_at = self._written_at
        return written_at is None or self._clock.monotonic() - written_at >= limits.REPOSITORY_CLAIM_RENEWED_S

    def check(self) -> None:
        """Raise RepositoryFailed if others may consider the claim expired."""
        if self._was_late or self._is_late:
            raise RepositoryFailed(
                "this node was too slow to say that it uses the repository (every "
                f"{limits.REPOSITORY_CLAIM_RENEWED_S:g} s)"
            )

    def other_claims(self, kind: ClaimKind) -> list[str]:
        """Return the names of the other unexpired claims of this kind.

        Renews this claim first, as its timestamp is the reference.
        """
        self.renew()
        found = {one.name: one for one in self._store.names(CLAIMS)}
        own = found.get(self._key)
        if own is None:
            raise RepositoryFailed("what was just written to the repository is not found in it")
        oldest = own.modified_s - limits.REPOSITORY_CLAIM_S
        start = f"{CLAIMS}/{kind}-"
        return sorted(
            one.name
            for one in found.values()
            if one.name.startswith(start) and one is not own and one.modified_s >= oldest and ".tmp-" not in one.name
        )

    def release(self) -> None:
        """Delete the claim's object from the repository."""
        self._store.delete([self._key])


@dataclass(frozen=True, slots=True)
class CleanupResult:
    """The result of a cleanup: the number and size of the removed objects, or the reason why it was skipped."""

    objects: int
    bytes: int
    skip_reason: str = ""


def clean(library: SnapshotLibrary, *, id: str, clock: Clock) -> CleanupResult:
    """Remove every object that no snapshot needs, and return their number and size.

    Nothing is removed if a snapshot is in progress or an existing one is damaged; the result then gives the reason.
    Raises RepositoryFailed.
    """
    claim = Claim(library.store, "cleaning", id=id, clock=clock)
    try:
        if at_work := claim.other_claims("snapshot"):
            return CleanupResult(0, 0, f"a snapshot is being made ({at_work[0]})")
        try:
            return _remove_unneeded(library, claim)
        except ObjectDamaged as error:
            return CleanupResult(0, 0, f"{error.message}, so the files that it needs are unknown. Drop that snapshot")
    finally:
        claim.release()


def _remove_unneeded(library: SnapshotLibrary, claim: Claim) -> CleanupResult:
    """Delete unreferenced objects and expired claims while renewing ``claim``. Return their count and bytes."""
    needed = _referenced_objects(library, claim)
    store = library.store
    # Dropping a snapshot removes its head. Here, remove only the unfinished heads that a crash left.
    unfinished = (found for found in store.names(HEADS) if ".tmp-" in found.name)
    others = itertools.chain(store.names(DATA), store.names(CONTENTS), _expired_claims(store))
    unneeded = itertools.chain(unfinished, (found for found in others if found.name not in needed))
    objects = size = 0
    while batch := list(itertools.islice(unneeded, limits.REPOSITORY_DELETED_AT_ONCE)):
        if claim.is_due:
            claim.renew()
        claim.check()
        store.delete([found.name for found in batch])
        objects += len(batch)
        size += sum(found.size for found in batch)
    return CleanupResult(objects, size)


def _referenced_objects(library: SnapshotLibrary, claim: Claim) -> set[str]:
    """Return the names of all objects that existing snapshots refer to. Raises ObjectDamaged."""
    needed = set[str]()
    for key in library.head_keys():
        if claim.is_due:
            claim.renew()
        try:
            head = library.head(key)
        except ObjectMissing:
            continue  # The snapshot was dropped meanwhile.
        needed.add(head.contents)
        for manifest in library.contents(head).shards:
            needed.update(data_names(manifest).values())
    return needed


def _expired_claims(store: ObjectStore) -> Iterator[StoredObject]:
    """Return the claims that are older than the newest claim by more than twice the claim lifetime."""
    found = list(store.names(CLAIMS))
    newest = max((one.modified_s for one in found), default=0.0)
    return (one for one in found if one.modified_s < newest - 2 * limits.REPOSITORY_CLAIM_S)
