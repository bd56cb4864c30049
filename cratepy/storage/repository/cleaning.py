"""Removes the objects of a repository that are provably ours and that provably no snapshot needs.

Snapshots share data files. Each has a *head* object, which names a *contents* object, which lists the files. If one
snapshot lists a and b, and another b and c, dropping the first frees only a. Start at ``_Cleanup.run``.

**Ours.** The location may hold other files under any name. A data file is ours if the contents of a dropped snapshot
list it, or else if its bytes have the size and checksum that its name states. A contents object is ours if it decodes.
Nothing is deleted through a symbolic link.

**Unused.** No snapshot is being made (``claims.py``), and the head and contents of every snapshot have been read. The
snapshots are those of the listing and those of the index, so neither has to be complete. A head that cannot be read
counts as dropped only if a mark in ``dropped`` says so. Any doubt postpones the whole cleanup.

Those marks are deleted last, so they tell any node of any cluster that a cleanup is due.

The files of cold partitions need a further proof, which ``cold_files.py`` describes.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable, Iterator
from typing import Final

from cratepy import limits
from cratepy.storage.repository import cold_files
from cratepy.storage.repository.claims import CLAIMS, Claim
from cratepy.storage.repository.layout import (
    COLD,
    CONTENTS,
    DAMAGED,
    DATA,
    DROPPED,
    HEAD_KEY,
    HEADS,
    ID,
    MARK,
    VERIFIED,
    SnapshotContents,
    SnapshotLibrary,
    data_names,
    note_name,
    snapshot_id_of,
    snapshot_name_of,
)
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectMissing, StoredObject
from cratepy.storage.repository.transfer import FileReader
from cratepy.support.records import dataclass

#: Objects deleted with one request.
REPOSITORY_DELETED_AT_ONCE: Final = 1_000

_CRC: Final = "[0-9a-f]{8}"
_FILE: Final = rf"{ID}/\d+/(?:{_CRC}(?:-{_CRC})*|tombstones)/[^/]+-(?P<size>\d+)-(?P<checksum>{_CRC})"
_DATA_NAME: Final = re.compile(f"{DATA}/{_FILE}")
_DAMAGE_MARK: Final = re.compile(f"{DAMAGED}/{_FILE}")
_CONTENTS_NAME: Final = re.compile(f"{CONTENTS}/(?P<id>{ID})-{ID}")
_DROP_MARK: Final = re.compile(note_name(DROPPED, f"(?P<id>{ID})"))
_CLAIM_NAME: Final = re.compile(f"{CLAIMS}/(?:snapshot-{ID}|cleaning|proof)-{ID}")
#: What a directory adds to the name of an object while it is written.
_UNFINISHED: Final = re.compile(rf"(?P<name>.+)\.tmp-{ID}(?:-\d+)?")


@dataclass(frozen=True, slots=True)
class CleanupResult:
    """The result of a cleanup: the number and size of the removed objects, or the reason why it was postponed."""

    objects: int
    bytes: int
    skip_reason: str = ""
    #: True if the cleanup is postponed because the files of some snapshot are unknown, which waiting may not fix.
    is_in_doubt: bool = False


class _Doubt(Exception):
    """The files that some snapshot needs are unknown."""


def is_cleanup_due(library: SnapshotLibrary) -> bool:
    """Return True if a snapshot or a cold partition was dropped and no cleanup has finished since."""
    names = (found for found in library.store.names(DROPPED) if found.size == len(MARK))
    return any(_DROP_MARK.fullmatch(stored.name) or cold_files.CLEANUP_MARK.fullmatch(stored.name) for stored in names)


def clean(library: SnapshotLibrary, claim: Claim) -> CleanupResult:
    """Remove every object of ours that no snapshot needs, and return their number and size.

    ``claim`` is a new claim of the kind ``cleaning``, which the caller releases. If there is any doubt, nothing is
    removed and the result gives the reason. Raises RepositoryFailed.
    """
    if at_work := claim.other_claims("snapshot"):
        return CleanupResult(0, 0, f"a snapshot is being made ({at_work[0]})")
    try:
        return _Cleanup(library, claim).run()
    except _Doubt as doubt:
        return CleanupResult(0, 0, str(doubt), is_in_doubt=True)


class _Cleanup:
    """One pass over a repository, under a claim that conflicts with no snapshot."""

    def __init__(self, library: SnapshotLibrary, claim: Claim) -> None:
        self._library = library
        self._store = library.store
        self._claim = claim
        #: The ids of the existing snapshots, and the names of all objects that they refer to.
        self._live = set[str]()
        self._needed = set[str]()
        #: The data files that the contents of dropped snapshots list.
        self._released = set[str]()
        self._objects = self._bytes = 0

    def run(self) -> CleanupResult:
        """Find out what is needed, and then delete the rest. Raises _Doubt before anything is deleted."""
        try:
            indexed = self._library.indexed_keys()
        except ObjectDamaged:
            indexed = None
        listed = self._library.head_keys()
        absent = [key for key in sorted({*listed, *(indexed or ())}) if not self._read_snapshot(key)]
        marks = _list_drop_marks(self._library)
        for key in absent:
            if snapshot_id_of(key) not in marks:
                raise _Doubt(
                    f"{key} is missing, but snapshot [{snapshot_name_of(key)}] was not dropped. "
                    "Drop it if it is lost for good"
                )
        contents = self._store.names(CONTENTS)
        unused = [found for found in contents if self._read_unused_contents(found, marks, indexed is not None)]

        self._delete(found for found in self._store.names(DATA) if self._is_unused_data(found))
        self._delete(unused)
        problem = self._delete_cold_files()
        self._delete(self._list_leftovers())
        self._library.write_index(removed=marks.keys() - self._live)
        # A recent mark of an existing snapshot belongs to a drop that is under way. That drop may write an index that
        # still has the other dropped snapshots, so their marks are left for its own cleanup.
        if all(snapshot_id not in self._live or self._is_old(mark) for snapshot_id, mark in marks.items()):
            self._delete(marks.values())
        return CleanupResult(self._objects, self._bytes, problem)

    def _delete_cold_files(self) -> str:
        """Delete the cold files that all holders have released, and then the marks that have asked for it.

        Return why that has to be tried again, or "".
        """
        marks = [found for found in self._store.names(DROPPED) if cold_files.CLEANUP_MARK.fullmatch(found.name)]
        in_snapshots = {name.split("/")[1] for name in self._needed if name.startswith(f"{COLD}/")}
        try:
            for group in cold_files.list_unused(self._store, in_snapshots, marks):
                self._keep_claim()
                self._delete(group)
        except ObjectDamaged as error:
            return f"{error.message}, so it is unknown whether some cold files are in use"
        self._delete(marks)
        return ""

    def _read_snapshot(self, key: str) -> bool:
        """Note the objects that a snapshot needs. Return False if its head is missing."""
        self._keep_claim()
        try:
            head = self._library.head(key)
            contents = self._library.contents(head)
        except ObjectMissing:
            return False
        except ObjectDamaged as error:
            raise _Doubt(f"{error.message}, so the files that it needs are unknown. Drop that snapshot") from error
        self._live.update((head.id, snapshot_id_of(key)))
        self._needed.update((head.contents, *_files_in(contents)))
        return True

    def _read_unused_contents(self, found: StoredObject, marks: dict[str, StoredObject], has_index: bool) -> bool:
        """Return True if an object in ``contents`` is ours and unused, and note the data files that it lists."""
        match = _CONTENTS_NAME.fullmatch(found.name)
        if match is None or found.name in self._needed:
            return _is_unfinished(found, _CONTENTS_NAME)
        if found.size > limits.SNAPSHOT_CONTENTS_BYTES_MAX:
            return False
        self._keep_claim()
        is_dropped = match["id"] in marks
        try:
            contents = self._library.read_contents(found.name, size=found.size)
        except ObjectMissing, ObjectDamaged:
            return is_dropped
        if is_dropped or has_index or match["id"] in self._live:
            self._released.update(_files_in(contents))
            return True
        self._needed.update(_files_in(contents))  # Only one listing says that this snapshot has no head.
        return False

    def _is_unused_data(self, found: StoredObject) -> bool:
        """Return True if an object in ``data`` is ours and unused. It is read if nothing else proves whose it is."""
        self._keep_claim()
        if found.name in self._needed or found.is_linked:
            return False
        if found.name in self._released or _is_unfinished(found, _DATA_NAME):
            return True
        match = _DATA_NAME.fullmatch(found.name)
        if match is None or not 0 < found.size == int(match["size"]):  # An empty file's checksum proves nothing.
            return False
        reader = FileReader(self._store, found.name, size=found.size, checksum=int(match["checksum"], 16))
        try:
            while not reader.is_done:
                self._keep_claim()
                reader.read()
        except ObjectDamaged:
            return False
        return True

    def _list_leftovers(self) -> Iterator[StoredObject]:
        """Yield unfinished heads, expired claims, and the notes about files and snapshots that no longer exist."""
        yield from (found for found in self._store.names(HEADS) if _is_unfinished(found, HEAD_KEY))
        for found in self._store.names(CLAIMS):
            if self._is_old(found) and (_CLAIM_NAME.fullmatch(found.name) or _is_unfinished(found, _CLAIM_NAME)):
                yield found
        for found in self._store.names(DAMAGED):
            is_mark = _DAMAGE_MARK.fullmatch(found.name) and found.size == len(MARK)
            if is_mark and DATA + found.name.removeprefix(DAMAGED) not in self._needed:
                yield found
        gone = {
            note_name(VERIFIED, snapshot_id): snapshot_id
            for snapshot_id in self._library.verified_ids()
            if snapshot_id not in self._live
        }
        for found in self._store.names(VERIFIED) if gone else ():
            if found.name in gone and self._library.verification(gone[found.name]) is not None:
                yield found

    def _is_old(self, found: StoredObject) -> bool:
        return found.modified_s < self._claim.store_time_s - 2 * limits.REPOSITORY_CLAIM_S

    def _delete(self, objects: Iterable[StoredObject]) -> None:
        """Delete the objects in batches, as long as the claim is valid."""
        remaining = (found for found in objects if not found.is_linked)
        while batch := list(itertools.islice(remaining, REPOSITORY_DELETED_AT_ONCE)):
            self._keep_claim()
            self._claim.check()
            self._store.delete([found.name for found in batch])
            self._objects += len(batch)
            self._bytes += sum(found.size for found in batch)

    def _keep_claim(self) -> None:
        if self._claim.is_due:
            self._claim.renew()


def _list_drop_marks(library: SnapshotLibrary) -> dict[str, StoredObject]:
    """Return the marks of dropped snapshots by snapshot id."""
    return {
        match["id"]: found
        for found in library.store.names(DROPPED)
        if (match := _DROP_MARK.fullmatch(found.name)) and found.size == len(MARK)
    }


def _files_in(contents: SnapshotContents) -> Iterator[str]:
    for manifest in contents.shards:
        yield from data_names(manifest).values()


def _is_unfinished(found: StoredObject, pattern: re.Pattern[str]) -> bool:
    """Return True if the object is the temporary file of one whose name matches the pattern."""
    match = _UNFINISHED.fullmatch(found.name)
    return match is not None and pattern.fullmatch(match["name"]) is not None
