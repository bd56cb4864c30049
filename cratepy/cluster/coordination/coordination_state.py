"""Enforces the safety of the consensus protocol. No other code may change terms, votes or the accepted state.

There are six handlers, each with a guard. A failed guard raises :class:`Rejected` and changes nothing. They guarantee
at most one publisher per term and a linear history of committed states, whatever is lost, delayed, duplicated or
restarted. The only requirement is that a change of ``term`` or ``accepted`` is durable before any later message is
sent. This is the coordination model of Elasticsearch 7 and CrateDB (``CoordinationState`` and its TLA+ module).

Only ``term`` and ``accepted`` survive a restart. A restarted node therefore counts no votes until it has started a join
of its own (``has_started_join``).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

import msgspec

from cratepy.model.cluster.state import ClusterState

replace = msgspec.structs.replace


class Rejected(Exception):
    """Raised when a message fails its guard because it is late, a duplicate or from an old term.

    This is normal at any time.
    """


class Vote(msgspec.Struct, frozen=True):
    """A vote in ``term``: a promise to take part in no earlier term, with the term and version of the voter's accepted
    state.
    """

    term: int
    last_term: int
    last_version: int


def is_quorum(votes: Collection[str], config: Iterable[str]) -> bool:
    """Return True if the votes include more than half of the voting configuration.

    An empty configuration has no quorum.
    """
    members = list(config)
    return 2 * sum(map(votes.__contains__, members)) > len(members)


class CoordinationState:
    """The terms, votes and accepted cluster state of one node, with the guarded operations that change them."""

    def __init__(self, *, term: int, accepted: ClusterState) -> None:
        self.term = term
        self.accepted = accepted
        self.join_votes: set[str] = set()
        self.has_started_join = False
        self.has_won = False
        self.published_version = 0
        self.published_config: tuple[str, ...] = accepted.coordination.accepted_config
        self.publish_votes: set[str] = set()

    @property
    def accepted_at(self) -> tuple[int, int]:
        """The (term, version) of the accepted state. Of two states, the one with the higher pair is newer."""
        return self.accepted.coordination.term, self.accepted.version

    def is_election_quorum(self, votes: Collection[str]) -> bool:
        """Return True if the votes are a majority of both the committed and the accepted voting configuration.

        The two differ while a reconfiguration is in progress.
        """
        coordination = self.accepted.coordination
        return is_quorum(votes, coordination.committed_config) and is_quorum(votes, coordination.accepted_config)

    def is_publish_quorum(self, votes: Collection[str]) -> bool:
        """Return True if the votes are a majority of both the committed and the newly published voting
        configuration.
        """
        committed = self.accepted.coordination.committed_config
        return is_quorum(votes, committed) and is_quorum(votes, self.published_config)

    def set_initial_config(self, config: tuple[str, ...]) -> None:
        """Set the first voting configuration when bootstrapping. Raise Rejected if there has ever been one."""
        coordination = self.accepted.coordination
        if coordination.accepted_config or coordination.committed_config or self.accepted.version or not config:
            raise Rejected
        initial = replace(coordination, accepted_config=config, committed_config=config)
        self.accepted = replace(self.accepted, coordination=initial)
        self.published_config = config

    def start_join(self, term: int) -> Vote:
        """Move to a newer term and return this node's only vote in it. Raise Rejected if the term is not newer."""
        if term <= self.term:
            raise Rejected
        self.term = term
        self.has_started_join, self.has_won = True, False
        self.published_version, self.published_config = 0, self.accepted.coordination.accepted_config
        self.join_votes, self.publish_votes = set(), set()
        return Vote(term, *self.accepted_at)

    def join(self, source: str, vote: Vote) -> bool:
        """Count a vote for this node, and return True if it is the vote that wins the election.

        Raise Rejected if it is invalid.
        """
        if vote.term != self.term or not self.has_started_join:
            raise Rejected
        if (vote.last_term, vote.last_version) > self.accepted_at:
            # The voter has accepted a newer state, which may be committed and must not be lost.
            raise Rejected
        if not self.accepted.coordination.accepted_config:
            raise Rejected
        self.join_votes.add(source)
        had_won = self.has_won
        self.has_won = self.is_election_quorum(self.join_votes)
        if self.has_won and not had_won:
            self.published_version = self.accepted.version
        return self.has_won and not had_won

    def begin_publication(self, state: ClusterState) -> None:
        """Begin to publish a state that this node, as election winner, derived from its accepted state.

        Raise Rejected if it may not.
        """
        now, new = self.accepted.coordination, state.coordination
        if not self.has_won or self.published_version != self.accepted.version:
            raise Rejected
        if new.term != self.term or state.version <= self.published_version:
            raise Rejected
        if new.accepted_config != now.accepted_config and now.committed_config != now.accepted_config:
            # Only one change of the voting configuration may be in progress.
            raise Rejected
        if not is_quorum(self.join_votes, new.accepted_config):
            raise Rejected
        assert new.committed_config == now.committed_config
        self.published_version, self.published_config = state.version, new.accepted_config
        self.publish_votes = set()

    def publish_request(self, state: ClusterState) -> None:
        """Accept a state published by the master of the current term. The caller must persist it before replying.

        Raise Rejected if it is of another term or cluster, or is not newer than the accepted state.
        """
        now, new = self.accepted.coordination, state.coordination
        if new.term != self.term or (new.term == now.term and state.version <= self.accepted.version):
            raise Rejected
        if now.is_cluster_uuid_committed and now.cluster_uuid != new.cluster_uuid:
            raise Rejected
        self.accepted = state

    def publish_response(self, source: str, *, term: int, version: int) -> bool:
        """Record that a node accepted the current publication, and return True once a quorum has.

        The caller may then commit the state. Raise Rejected if this node has not won the election, or ``term`` and
        ``version`` are not those being published.
        """
        if not self.has_won or term != self.term or version != self.published_version:
            raise Rejected
        self.publish_votes.add(source)
        return self.is_publish_quorum(self.publish_votes)

    def commit(self, *, term: int, version: int) -> bool:
        """Mark the accepted state's voting configuration and cluster uuid as committed.

        Return True if that changed the state, so that it must be persisted again. Raise Rejected unless ``term`` is the
        current term, and ``term`` and ``version`` are those of the accepted state.
        """
        now = self.accepted.coordination
        if term != self.term or (term, version) != self.accepted_at:
            raise Rejected
        committed = replace(now, committed_config=now.accepted_config, is_cluster_uuid_committed=True)
        if committed == now:
            return False
        self.accepted = replace(self.accepted, coordination=committed)
        return True

    def check(self) -> None:
        """Assert the internal invariants. This is cheap enough to run after every step."""
        assert self.accepted.coordination.term <= self.term
        assert not self.has_won or self.has_started_join
        assert not self.has_won or self.is_election_quorum(self.join_votes)
        if self.has_won:
            assert self.published_version >= self.accepted.version
        else:
            assert self.published_version == 0
        assert not self.publish_votes or self.has_won


def choose_voting_config(
    *,
    live: Collection[str],
    master_id: str,
    current: tuple[str, ...],
    retired: Collection[str] = (),
    may_shrink: bool = True,
) -> tuple[str, ...]:
    """Return the voting configuration for these live nodes, normally of odd size.

    It prefers the master, then live nodes, then current members, then lower ids, and excludes ``retired`` nodes. Once
    it has three members, it falls below three only if too few nodes remain that are not retired.

    ``current`` is returned if the live nodes would have no quorum in the new configuration. Unless ``may_shrink`` is
    set, it keeps its size when nodes leave (CrateDB: Reconfigurator, ``cluster.auto_shrink_voting_configuration``).
    """
    alive = set(live) - set(retired)
    kept = [node_id for node_id in current if node_id not in retired]
    candidates = sorted({*alive, *kept}, key=lambda n: (n != master_id, n not in alive, n not in kept, n))
    smallest = (3 if len(current) >= 3 else 1) if may_shrink else len(kept)
    size = max(len(alive) - (1 - len(alive) % 2), smallest)
    new = tuple(sorted(candidates[:size]))
    return new if is_quorum(alive, new) else current
