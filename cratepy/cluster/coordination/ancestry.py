"""Tells whether one cluster state descends from another, by the elections that each of them records.

The protocol guarantees that it does, as long as no node forgets what it has accepted. A node on an older image of its
disk has forgotten. Terms and versions can then be used twice, so they do not show it.

Each election is recorded with the first version that its master has published::

    this node's state    A from 1, B from 11, now at version 14
    the new state        A from 1, C from 11

The two share the versions up to 10. B has published 14 only after 13 was committed, so the new state has lost changes.
"""

from __future__ import annotations

import zlib
from typing import Final

from cratepy.model.cluster.state import ClusterState, Coordination, Election

#: The elections that a state records. A node that has missed more cannot tell whether states were lost.
ELECTIONS_KEPT: Final = 16


def record_election(base: ClusterState, term: int, ephemeral_id: str) -> tuple[Election, ...]:
    """Return the elections of the state that the process with this id publishes after ``base``.

    An election is identified by a checksum of its term and its winner, so two masters of one term are told apart.
    """
    elections = base.coordination.elections
    if term == base.coordination.term:
        return elections
    election = Election(zlib.crc32(f"{term} {ephemeral_id}".encode()), base.version + 1)
    return (*elections, election)[-ELECTIONS_KEPT:]


def lacks_election(accepted: Coordination, published: Coordination) -> bool:
    """Return True if the published state records elections, but not the one that has led to the accepted state."""
    return bool(accepted.elections and published.elections) and accepted.elections[-1] not in published.elections


def has_other_master(accepted: Coordination, published: Coordination) -> bool:
    """Return True if two masters have published in the same term, because a node has forgotten its vote."""
    return accepted.term == published.term and lacks_election(accepted, published)


def drops_committed_states(old: ClusterState, new: ClusterState, *, applied_version: int) -> bool:
    """Return True if a state that led to ``old`` is known to be committed, and ``new`` does not descend from it.

    That is known of a state that this node has applied, and of one whose master has published another after it.
    """
    if old.coordination.elections == new.coordination.elections:
        return False
    ours, theirs = _find_last_versions(old), _find_last_versions(new)
    # In the module's example, `ours` is {A: 10, B: 14}, `shared` is [10], and `committed` is [9, 13].
    shared = [min(last, theirs[election]) for election, last in ours.items() if election in theirs]
    committed = [last - 1 for election, last in ours.items() if last > election.first_version]
    # Without a shared election, nothing can be told: the common one may be older than those that are kept.
    return bool(shared) and max([applied_version, *committed]) > max(shared)


def _find_last_versions(state: ClusterState) -> dict[Election, int]:
    """Return the last version that the master of each election has contributed to the state."""
    elections = state.coordination.elections
    ends = [*(election.first_version - 1 for election in elections[1:]), state.version]
    return dict(zip(elections, ends, strict=False))
