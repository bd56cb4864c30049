"""Finds the drafts of a shard that hold a row or a unique key, without visiting the others.

A *draft* is what one transaction has written and locked on the shard. Hundreds may be open, and most of them may only
be waiting. A small draft is therefore listed under each of its keys. A large one is not, because that would double the
memory of its locks, and its end would hold the event loop. Every search visits the large ones instead.

Change the index only under the shard's write lock. A search needs no lock, because it copies what it iterates.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final, Protocol

from cratepy.model.plan.transactions import LockMode

#: A draft with more locks and unique keys than this is large.
INDEXED_KEYS_MAX: Final = 256

#: The signature of a unique index, and the hash of one of its keys.
KeyClaim = tuple[str, int]
#: What a draft can hold: the id of a row, or a unique key. The latter is listed in the mode UPDATE.
LockKey = str | KeyClaim


class Holder(Protocol):
    """What the index reads of a draft, which itself reports to the index."""

    began_ms: int
    locks: dict[str, int]
    claims: set[KeyClaim]


class HolderIndex[Draft: Holder]:
    """The drafts that may hold each key. The drafts themselves tell whether they do."""

    __slots__ = ("_by_mode", "_large", "_listed", "newest_began_ms")

    def __init__(self) -> None:
        #: The inner dictionaries are ordered sets. With one for each mode, a search skips the compatible holders.
        self._by_mode: dict[int, dict[LockKey, dict[Draft, None]]] = {mode: {} for mode in LockMode}
        self._listed: dict[Draft, set[tuple[int, LockKey]]] = {}
        self._large: dict[Draft, None] = {}
        #: No holder's transaction began after this wall time.
        self.newest_began_ms = 0

    def add(self, draft: Draft, keys: Collection[LockKey], mode: int) -> None:
        """Note that a draft has just taken some keys."""
        if not keys or draft in self._large:
            return
        self.newest_began_ms = max(self.newest_began_ms, draft.began_ms)
        listed = self._listed.setdefault(draft, set())
        if max(len(keys), len(draft.locks) + len(draft.claims)) > INDEXED_KEYS_MAX:
            self._large[draft] = None
            return
        for key in keys:
            self._by_mode[mode].setdefault(key, {})[draft] = None
            listed.add((mode, key))

    def remove_undone(self, draft: Draft) -> None:
        """Forget the keys that a draft has given up by a rollback to a savepoint."""
        if not draft.locks:
            self.remove(draft)
        elif listed := self._listed.get(draft):
            undone = {(mode, key) for mode, key in listed if _get_mode(draft, key) < mode}
            listed -= undone
            self._unlist(draft, undone)

    def remove(self, draft: Draft) -> None:
        self._large.pop(draft, None)
        self._unlist(draft, self._listed.pop(draft, ()))
        if not self._listed:
            self.newest_began_ms = 0

    def _unlist(self, draft: Draft, entries: Iterable[tuple[int, LockKey]]) -> None:
        for mode, key in entries:
            drafts = self._by_mode[mode][key]
            del drafts[draft]
            if not drafts:
                del self._by_mode[mode][key]

    def find[Key: LockKey](
        self, keys: Collection[Key], weakest: int, writer: Draft | None
    ) -> Iterator[tuple[Key, Draft]]:
        """Yield each of the keys with each other draft that holds it in the mode ``weakest`` or a stronger one."""
        large = self._large.copy()
        for draft in large:
            if draft is writer:
                continue
            for key in filter(draft.claims.__contains__, keys) if draft.claims else ():
                yield key, draft
            for key in filter(draft.locks.__contains__, keys):
                if _get_mode(draft, key) >= weakest:
                    yield key, draft
        for mode in range(weakest, LockMode.UPDATE + 1):
            holders = self._by_mode[mode]
            for key in filter(holders.__contains__, keys) if holders else ():
                for draft in tuple(holders.get(key, ())):
                    # A draft that has strengthened its lock is listed under both modes.
                    if draft is not writer and draft not in large and _get_mode(draft, key) == mode:
                        yield key, draft


def _get_mode(draft: Holder, key: LockKey) -> int:
    """Return the strongest mode in which a draft holds a key, or 0."""
    if isinstance(key, str):
        return draft.locks.get(key, 0)
    return LockMode.UPDATE if key in draft.claims else 0
