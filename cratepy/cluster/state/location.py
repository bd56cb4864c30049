"""Fingerprints where a data directory is, so that a cluster notices when it is started from a copy.

Nothing inside the files can tell, because a copy has the same bytes. So the fingerprint is made of what a copy lacks:

- A copy of the *files*, by ``cp``, ``rsync`` or ``tar``, has other inodes and times of change.
- A copy of the *disk* has the same ones, but runs on a machine with another name or network card.

A container has no network card of its own. Its addresses and the boot of its host stand in for one, so a container that
is started elsewhere looks like a copy. That errs on the safe side: files are kept until an operator confirms the move.
"""

from __future__ import annotations

import hashlib
import socket
from collections.abc import Collection
from pathlib import Path
from typing import Final, Literal

from cratepy.resources import machine
from cratepy.support.records import dataclass

#: How well the places of a cluster's nodes match the recorded ones. A disk can be cloned between two boots only.
Likeness = Literal["same boot", "same machine", "elsewhere"]


@dataclass(frozen=True, slots=True)
class Location:
    """Where a node's data directory is, and since when."""

    #: The hash of the directory and its machine, a colon, and the hash of the machine's current boot.
    fingerprint: str
    since_ms: int


#: A simulated disk is never copied.
_SIMULATED: Final = Location("simulated:disk", 0)


def find_location(lock_path: Path | None) -> Location:
    """Return the location of the data directory that has this lock file, which is created once and never written."""
    if lock_path is None:
        return _SIMULATED
    found, boot = lock_path.stat(), machine.identify_boot()
    hardware = machine.list_network_cards() or [boot, *machine.list_addresses()]
    place = _hash(socket.gethostname(), lock_path.resolve(), found.st_ino, found.st_ctime_ns, *hardware)
    return Location(f"{place}:{_hash(boot, found.st_dev)}", found.st_ctime_ns // 1_000_000)


def compare_locations(recorded: Collection[str], current: Collection[str]) -> Likeness:
    """Compare two sets of fingerprints. One node in its place is enough, since two clusters cannot both have it."""
    if not set(recorded).isdisjoint(current):
        return "same boot"
    places = {fingerprint.partition(":")[0] for fingerprint in recorded}
    is_in_place = any(fingerprint.partition(":")[0] in places for fingerprint in current)
    return "same machine" if is_in_place else "elsewhere"


def _hash(*parts: object) -> str:
    return hashlib.blake2b(repr([str(part) for part in parts]).encode(), digest_size=8).hexdigest()
