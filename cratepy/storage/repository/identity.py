"""Marks a location as a repository, so that an empty directory or another bucket is never taken for it.

The mark is the object ``identity/<uuid>``, and the cluster state has the same uuid. A location can have several marks,
because two clusters may register it at the same time. Each of them stays valid, and no mark is ever deleted.
"""

from __future__ import annotations

import re
from typing import Final

from cratepy.storage.repository.layout import ID, MARK
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectMissing, ObjectStore, confirm_missing

IDENTITY: Final = "identity"

_MARK_NAME: Final = re.compile(f"{IDENTITY}/({ID})")


def has_identity(store: ObjectStore, identity: str) -> bool:
    """Return True if the location has the mark. Raises RepositoryFailed if the store cannot tell.

    The content is compared too, because a web server may answer every request with a page of its own.
    """
    name = f"{IDENTITY}/{identity}"
    try:
        return store.get(name, bytes_max=len(MARK)) == MARK
    except ObjectMissing:
        confirm_missing(store, name)
        return False
    except ObjectDamaged:
        return False


def list_identities(store: ObjectStore) -> list[str]:
    """Return the uuids of the location's marks, sorted."""
    matches = (_MARK_NAME.fullmatch(found.name) for found in store.names(IDENTITY))
    return sorted(match[1] for match in matches if match and has_identity(store, match[1]))


def write_identity(store: ObjectStore, identity: str) -> None:
    store.put(f"{IDENTITY}/{identity}", [MARK], len(MARK))
