"""Keeps a cleanup of a repository and a snapshot from running at the same time.

A snapshot relies on files already in the repository long before its head lists them. So both snapshots and cleanups
first write a **claim** (a lease object) and then look for claims of the other kind. If two start at the same time, at
least one sees the other: a cleanup is postponed, and a snapshot waits.

A claim is renewed every ``REPOSITORY_CLAIM_RENEWED_S`` and expires after ``REPOSITORY_CLAIM_S`` by the repository's
clock, so there is no need to know whether its owner is dead or just slow. A slow owner knows from its own clock that
the claim may have expired, and stops relying on it. This also works between clusters, and between a master and its
successor.
"""

from __future__ import annotations

from typing import Final, Literal

from cratepy import limits
from cratepy.errors import RepositoryFailed, StoreUnavailable
from cratepy.runtime.clock import Clock
from cratepy.storage.repository.object_store import ObjectStore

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
        self._written_ms = 0
        self._was_late = False
        #: The repository's time when :meth:`other_claims` last wrote the claim.
        self.store_time_s = 0.0

    def renew(self) -> None:
        """Write or renew the object in the repository that tells other nodes that this one is using it.

        If the claim may have expired meanwhile it stays invalid, because a cleanup may have run.
        """
        begun_at, begun_ms = self._clock.monotonic(), self._clock.wall_ms()
        self._was_late = self._was_late or self._is_late
        self._store.put(self._key, [b"claimed"], len(b"claimed"))
        self._written_at, self._written_ms = begun_at, begun_ms

    @property
    def _is_late(self) -> bool:
        """Return True if the claim could expire before a request that starts now has finished."""
        # Allow for a request that starts now and is still in flight when it times out.
        good_s = limits.REPOSITORY_CLAIM_S - limits.REPOSITORY_RETRY_S - limits.REPOSITORY_REQUEST_S
        if self._written_at is None:
            return False
        # A directory on this machine dates its files by the wall clock, so a jump of that clock expires the claim.
        wall_s = (self._clock.wall_ms() - self._written_ms) / 1000
        return max(self._clock.monotonic() - self._written_at, wall_s) >= good_s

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
        found = {stored.name: stored for stored in self._store.names(CLAIMS)}
        claim = found.get(self._key)
        if claim is None:
            raise StoreUnavailable("what was just written to the repository is not found in it")
        self.store_time_s = claim.modified_s
        oldest = claim.modified_s - limits.REPOSITORY_CLAIM_S
        start = f"{CLAIMS}/{kind}-"
        return sorted(
            stored.name
            for stored in found.values()
            if stored.name.startswith(start)
            and stored is not claim
            and stored.modified_s >= oldest
            and ".tmp-" not in stored.name
        )

    def release(self) -> None:
        """Delete the claim's object from the repository."""
        self._store.delete([self._key])
