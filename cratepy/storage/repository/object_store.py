"""Defines the object store interface that a repository needs: whole objects stored under names.

It separates the repository logic from directories, S3 and other backends. Names consist of letters, digits, ``-``,
``_``, ``.``, ``=`` and ``/``, which every backend accepts unchanged.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Protocol

from cratepy.errors import RepositoryFailed, StoreUnavailable
from cratepy.support.records import dataclass


class ObjectMissing(Exception):
    """No object with that name exists."""


class ObjectDamaged(RepositoryFailed):
    """An object exists, but its contents are corrupt."""


@dataclass(frozen=True, slots=True)
class StoredObject:
    """An entry in an object listing.

    ``modified_s`` uses the store's clock, so compare it only with other objects in that store.
    """

    name: str
    size: int
    modified_s: float
    #: True for a file that is reached through a symbolic link, and that another repository may therefore use too.
    is_linked: bool = False


class ObjectStore(Protocol):
    """The storage backend of a repository. Written objects must be immediately readable and listable by all clients.

    All methods block, so use worker threads. They raise RepositoryFailed if the backend fails, and its subclass
    StoreUnavailable if waiting may help.
    """

    def put(self, name: str, pieces: Iterable[bytes], size: int) -> None:
        """Create or replace an object atomically and durably. ``size`` is the total size of the chunks.

        If iterating over the chunks raises, the error propagates and nothing is written.
        """

    def get(self, name: str, *, bytes_max: int) -> bytes:
        """Return an object's contents. Raises ObjectMissing, or ObjectDamaged if it is larger than ``bytes_max``."""

    def pieces(self, name: str, size: int, *, start: int = 0) -> Iterator[bytes]:
        """Yield an object of the given total size in chunks of bounded length, from the offset ``start`` on.

        An object that is too short ends early. Raises ObjectMissing.
        """

    def read_range(self, name: str, start: int, size: int) -> bytes:
        """Return ``size`` bytes of an object from the offset ``start``, or fewer if it ends. Raises ObjectMissing."""

    def names(self, folder: str) -> Iterator[StoredObject]:
        """Yield all objects below a folder in any order, or none if the folder does not exist."""

    def delete(self, names: Sequence[str]) -> None:
        """Delete objects, ignoring those that do not exist."""


def confirm_missing(store: ObjectStore, name: str) -> None:
    """Raise StoreUnavailable if the store lists an object that it has just called missing, so one reply is wrong."""
    try:
        is_listed = any(found.name == name for found in store.names(name.rpartition("/")[0]))
    except StoreUnavailable:
        raise
    except RepositoryFailed:
        return  # A web server has no listings.
    if is_listed:
        raise StoreUnavailable(f"{name} is listed in the repository, but reading it finds nothing")
