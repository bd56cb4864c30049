"""Records in a repository which clusters keep cold files in it, and which files each of them holds.

  owners/<owner>           the cluster's latest stamp, which shows that it is alive and lets it notice a copy of itself
  owners/<owner>.holders   its roster: the holders that it has not released yet

A cluster releases its own holders. The roster exists for the day on which it is lost, when an operator has another
cluster release them instead (:mod:`cratepy.shards.cold.lost_clusters`).
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

import msgspec

from cratepy import limits
from cratepy.storage.repository.envelope import decode_envelope, encode_envelope
from cratepy.storage.repository.layout import ID
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectMissing, ObjectStore, confirm_missing
from cratepy.support.decoders import make_msgpack_decoder

OWNERS: Final = "owners"

_OWNER_NAME: Final = re.compile(rf"{OWNERS}/({ID})(?:\.holders)?")
_STAMP: Final = b"CRPYSTMP"
_ROSTER: Final = b"CRPYROST"


class Stamp(NamedTuple):
    """The mark of one check by one master (:mod:`cratepy.shards.cold.copy_checks`)."""

    writer: str
    number: int


class Roster(msgspec.Struct, frozen=True, kw_only=True):
    """The cold files that a cluster uses, or still has to release."""

    cluster_name: str
    cluster_uuid: str
    #: How often the cluster writes its stamp while it runs.
    interval_ms: int
    #: The id of the cold files, by holder.
    holders: dict[str, str]


_decode_stamp: Final = make_msgpack_decoder(tuple[str, int])
_decode_roster: Final = make_msgpack_decoder(Roster)


def read_stamp(store: ObjectStore, owner_id: str) -> Stamp | None:
    """Return an owner's latest stamp, or None if it is missing or damaged, which proves nothing."""
    name, bytes_max = _stamp_name(owner_id), limits.KIB
    try:
        data = store.get(name, bytes_max=bytes_max)
        return Stamp(*decode_envelope(_STAMP, data, _decode_stamp, name=name, bytes_max=bytes_max))
    except ObjectMissing, ObjectDamaged:
        return None


def write_stamp(store: ObjectStore, owner_id: str, stamp: Stamp) -> None:
    data = encode_envelope(_STAMP, tuple(stamp), is_compressed=False)
    store.put(_stamp_name(owner_id), [data], len(data))


def read_roster(store: ObjectStore, owner_id: str) -> Roster | None:
    """Return an owner's roster, or None if it is damaged or missing. Version 0.3.0 writes none."""
    name, bytes_max = _roster_name(owner_id), limits.SNAPSHOT_HEAD_BYTES_MAX
    try:
        data = store.get(name, bytes_max=bytes_max)
        roster: Roster = decode_envelope(_ROSTER, data, _decode_roster, name=name, bytes_max=bytes_max)
    except ObjectMissing:
        confirm_missing(store, name)
        return None
    except ObjectDamaged:
        return None
    return roster


def write_roster(store: ObjectStore, owner_id: str, roster: Roster) -> None:
    data = encode_envelope(_ROSTER, roster, is_compressed=False)
    store.put(_roster_name(owner_id), [data], len(data))


def list_owners(store: ObjectStore) -> dict[str, float]:
    """Return the time of each owner's last write, by its id. The times are seconds on the store's clock."""
    written_s: dict[str, float] = {}
    for found in store.names(OWNERS):
        if match := _OWNER_NAME.fullmatch(found.name):
            written_s[match[1]] = max(found.modified_s, written_s.get(match[1], 0.0))
    return written_s


def remove_owner(store: ObjectStore, owner_id: str) -> None:
    store.delete([_roster_name(owner_id), _stamp_name(owner_id)])


def _stamp_name(owner_id: str) -> str:
    return f"{OWNERS}/{owner_id}"


def _roster_name(owner_id: str) -> str:
    return f"{OWNERS}/{owner_id}.holders"
