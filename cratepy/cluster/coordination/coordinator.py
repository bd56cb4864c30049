"""Implements elections, joins and failure detection around `CoordinationState`, which enforces safety.

``step(event, now)`` returns effects in the order in which they must be performed. The driver has one rule: a
:class:`Persist` must be durable before any later effect is performed and before the next event is fed. Nothing here
reads a clock, uses its own source of randomness or touches a socket, so the same events produce the same effects.

A node is in one of three modes. A candidate has no master. It sends a pre-vote request to all connected nodes, joins a
master if any of them knows one, and otherwise starts an election once a majority would vote for it. A follower checks
its master, and the master (:mod:`cratepy.cluster.coordination.leadership`) checks its followers. A broken connection
counts as an immediate failure of these checks.

This follows CrateDB's ``Coordinator``, ``PreVoteCollector``, ``JoinHelper``, ``LeaderChecker`` and
``FollowersChecker``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import assert_never

from cratepy.cluster.coordination.ancestry import has_other_master
from cratepy.cluster.coordination.coordination_state import CoordinationState, Rejected, Vote
from cratepy.cluster.coordination.leadership import BecomeLeader, Leadership, NodeJoin
from cratepy.cluster.coordination.messages import (
    Applied,
    Apply,
    Bootstrapped,
    Commit,
    Connected,
    Disconnected,
    Effect,
    Event,
    FollowerCheck,
    FollowerCheckAnswer,
    HealthChanged,
    Join,
    JoinRefused,
    JoinRequest,
    LeaderCheck,
    LeaderCheckAnswer,
    Leave,
    Message,
    ModeChanged,
    Persist,
    PreVote,
    PreVoteAnswer,
    Publish,
    Published,
    PublishRejected,
    Received,
    Refused,
    Report,
    Saving,
    StartJoin,
    StepDown,
    Submitted,
    TimerFired,
)
from cratepy.cluster.coordination.outbox import Outbox
from cratepy.cluster.coordination.restart_wait import RestartWait
from cratepy.cluster.coordination.settings import CoordinationSettings
from cratepy.cluster.coordination.transitions import Mode as Mode
from cratepy.cluster.coordination.transitions import is_allowed
from cratepy.model.cluster.state import ClusterState, NodeInfo


class Coordinator:
    """The election and publication state machine of one node.

    It starts from the persisted ``term`` and ``accepted`` state. ``untried_members`` returns the members of the running
    cluster to which this node has not needed a connection yet. If it becomes master, it presumes that they are alive.
    ``is_settled`` tells whether every node with a lease is known to have applied the state of a version.
    """

    def __init__(
        self,
        *,
        me: NodeInfo,
        term: int,
        accepted: ClusterState,
        settings: CoordinationSettings,
        random: Callable[[], float],
        new_id: Callable[[], str],
        untried_members: Callable[[], Iterable[str]] = tuple,
        is_settled: Callable[[int], bool] = lambda _version: True,
    ) -> None:
        self.me = me
        self.coordination_state = CoordinationState(term=term, accepted=accepted)
        self.mode = Mode.CANDIDATE
        self.leader_id: str | None = None
        self._settings = settings
        self._random = random
        self._new_id = new_id
        self._untried_members = untried_members
        self._is_settled = is_settled
        self._outbox = Outbox()
        self._leadership: Leadership | None = None
        self._connected: dict[str, None] = {}
        self._max_term = term
        self._attempt = 0
        self._round = 0
        self._restart_wait = RestartWait(me.id, accepted)
        self._pre_votes: set[str] | None = None
        #: The last vote cast, with the id of the node that received it.
        self._vote: tuple[str, Vote] | None = None
        #: The last term in which a rival candidate caused the next election attempt to be brought forward.
        self._split_term = 0
        #: The nodes that voted for this node in the current term.
        self._voters: dict[str, NodeInfo] = {}
        #: The master that this node gave up on. It is left out of the next state unless it votes.
        self._lost_leader: str | None = None
        self._check_failures = 0
        #: The master's last reason for refusing this node's join.
        self._refusal = ""
        #: The health problem that keeps this node out of elections; None while it is healthy.
        self._problem: str | None = None
        #: The pending request to step down, if this master has one.
        self._step_down: StepDown | None = None

    # --- public interface ---------------------------------------------------------------------------------------------

    @property
    def pending_changes(self) -> int:
        """The number of tasks in the master's queue; 0 if this node is not master."""
        return 0 if self._leadership is None else self._leadership.pending

    def leads(self, node_id: str) -> bool:
        """Return True if this node is the master, and the other is a member that it is not about to remove."""
        return self._leadership is not None and self._leadership.is_active_member(node_id)

    def is_lagging(self, node_id: str) -> bool:
        """Return True if this node is the master, and has ended a publication that the other has yet to apply."""
        return self._leadership is not None and self._leadership.is_lagging(node_id)

    def start(self) -> list[Effect]:
        """Become a candidate and return the initial effects. Call this before the first event."""
        self._become_candidate("start")
        return self._outbox.take()

    def step(self, event: Event, now: float) -> list[Effect]:
        """Process an event and return the effects to perform, in order.

        ``now`` is in seconds, and affects nothing but timers.
        """
        assert now >= 0
        try:
            self._handle(event)
        except Rejected:
            pass  # A late or duplicate message failed a guard and is ignored.
        self._run_leader_work()
        self.coordination_state.check()
        return self._outbox.take()

    def _handle(self, event: Event) -> None:
        """Dispatch one event to its handler, which adds the resulting effects to the outbox."""
        match event:
            case Received(source, message):
                assert source != self.me.id
                self._on_message(source, message)
            case TimerFired(name, generation):
                if self._outbox.consume_timer(name, generation):
                    self._on_timer(name)
            case Submitted(ticket, change):
                if self._leadership is None or change.term not in (0, self.coordination_state.term):
                    self._outbox.add(Refused(ticket))
                else:
                    self._leadership.submit(ticket, change)
            case Connected(node_id):
                self._connected[node_id] = None
                if self.mode is Mode.CANDIDATE and self._round:
                    self._outbox.send(node_id, PreVote(self.coordination_state.term, self._round))
            case Disconnected(node_id):
                self._on_disconnected(node_id)
            case Bootstrapped(config):
                self.coordination_state.set_initial_config(config)
                self._outbox.add(Persist(self.coordination_state.term, self.coordination_state.accepted))
                self._outbox.add(Report(f"bootstrapped the cluster with voting configuration {', '.join(config)}"))
                self._attempt = 0
                self._schedule_election()
            case StepDown():
                self._step_down = event if self._leadership is not None else None
            case HealthChanged(problem):
                self._on_health(problem)
            case _:
                assert_never(event)

    def _on_message(self, source: str, message: Message) -> None:
        match message:
            case PreVote():
                self._on_pre_vote(source, message)
            case PreVoteAnswer():
                self._on_pre_vote_answer(source, message)
            case StartJoin():
                self._on_start_join(source, message)
            case Join(vote, node):
                self._on_join(source, vote, node)
            case JoinRequest():
                self._on_join_request(source, message)
            case JoinRefused(reason):
                if reason != self._refusal:  # the join is retried, so log each reason once
                    self._outbox.add(Report(f"the master refuses this node: {reason}"))
                self._refusal = reason
            case Publish(state):
                self._on_publish(source, state)
            case Published() if self._leadership is not None:
                self._leadership.on_published(source, message)
            case PublishRejected():
                self._see_term(message.current_term)
                if self._leadership is not None:
                    self._leadership.on_rejected(source, message)
            case Commit(term, version):
                self._on_commit(source, term, version)
            case Applied(term, version) if self._leadership is not None and term == self.coordination_state.term:
                self._leadership.on_applied(source, version)
            case LeaderCheck(term):
                is_ok = self.leads(source) and term == self.coordination_state.term
                self._outbox.send(source, LeaderCheckAnswer(is_ok))
            case LeaderCheckAnswer(is_ok):
                self._on_leader_answer(source, is_ok)
            case FollowerCheck(term):
                self._on_follower_check(source, term)
            case FollowerCheckAnswer(term):
                self._see_term(term)
                if self._leadership is not None:
                    self._leadership.on_follower_answer(source, message)
            case Leave(reason) if self._leadership is not None:
                self._leadership.remove(source, reason)
            case Saving() if self._leadership is not None:
                self._leadership.on_saving(source)
            case Published() | Applied() | Leave() | Saving():
                pass  # Addressed to this node while it was still master.
            case _:
                assert_never(message)

    def _on_timer(self, name: str) -> None:
        """Handle an expired timer. A timer for one node is named ``kind:node_id``."""
        kind, _, node_id = name.partition(":")
        if self._leadership is not None:
            match kind:
                case "publication":
                    self._leadership.on_publish_timeout()
                case "apply_grace":
                    self._leadership.on_grace_over()
                case "gather":
                    self._leadership.on_batch_timeout()
                case "follower_check":
                    self._leadership.on_follower_check_due(node_id)
                case "follower_timeout":
                    self._leadership.on_follower_timeout(node_id)
                case "lag":
                    self._leadership.on_lag_timeout(node_id)
        elif kind == "election":
            self._on_election_due()
        elif kind == "leader_check":
            self._check_leader()
        elif kind == "leader_timeout":
            self._on_leader_check_failed()

    def _run_leader_work(self) -> None:
        """As master, carry out pending work (publishing, re-election, stepping down) until it has to wait or nothing is
        left.
        """
        while (leadership := self._leadership) is not None:
            if leadership.has_failed:
                self._become_candidate("publication failed")
            elif leadership.publication is not None:
                return
            elif self._max_term > self.coordination_state.term:
                # Some node is in a later term, and only an election in a newer term regains its vote.
                self._start_election()
            elif self._step_down is not None:
                self._abdicate(leadership, self._step_down.successor)
            elif self._is_voted_out:
                self._abdicate(leadership, None)
            elif not leadership.process_queue():
                return

    @property
    def _is_voted_out(self) -> bool:
        """True if this master has committed, in its own term, a voting configuration that excludes it.

        Until that commit it has to stay master to complete it. A master that took over without being a voter becomes
        one with its first state.
        """
        now = self.coordination_state.accepted.coordination
        is_settled = now.term == self.coordination_state.term and now.committed_config == now.accepted_config
        return is_settled and self.me.id not in now.accepted_config

    # --- modes -------------------------------------------------------------------------------------------------------

    def _become_candidate(self, reason: str) -> None:
        """Give up the current master or mastership, cancel all timers and schedule an election."""
        if self._leadership is not None:
            self._leadership.abandon()
            self._leadership = None
        if self.mode is not Mode.CANDIDATE:
            self._outbox.add(Report(f"no master: {reason}"))
        self._set_mode(Mode.CANDIDATE)
        self.leader_id, self._pre_votes, self._attempt = None, None, 0
        self._step_down = None
        self._outbox.cancel_all_timers()
        self._outbox.add(ModeChanged(self.coordination_state.term, None))
        self._schedule_election()

    def _become_follower(self, leader_id: str) -> None:
        """Follow ``leader_id`` and start the leader checks, unless this node already follows it."""
        if self.mode is Mode.FOLLOWER and self.leader_id == leader_id:
            return
        if self._leadership is not None:
            self._leadership.abandon()
            self._leadership = None
        self._set_mode(Mode.FOLLOWER)
        self.leader_id, self._pre_votes, self._lost_leader = leader_id, None, None
        self._check_failures = 0
        self._outbox.cancel_all_timers()
        self._outbox.add(ModeChanged(self.coordination_state.term, leader_id))
        self._outbox.set_timer("leader_check", self._settings.leader_check_interval_s)

    def _become_leader(self) -> None:
        """Become the master after winning an election, and queue the first task of the new term."""
        self._set_mode(Mode.LEADER)
        self.leader_id, self._pre_votes = self.me.id, None
        self._outbox.cancel_all_timers()
        self._outbox.add(ModeChanged(self.coordination_state.term, self.me.id))
        self._leadership = Leadership(
            me=self.me,
            kernel=self.coordination_state,
            outbox=self._outbox,
            settings=self._settings,
            new_id=self._new_id,
            count_vote=self._count_late_vote,
            is_settled=self._is_settled,
        )
        reachable = frozenset(n for n in (*self._connected, *self._untried_members()) if n != self._lost_leader)
        voters = tuple(self._voters[node_id] for node_id in sorted(self._voters))
        self._leadership.enqueue(BecomeLeader(reachable, voters))
        self._lost_leader = None

    def _set_mode(self, mode: Mode) -> None:
        assert mode is self.mode or is_allowed(self.mode, mode), f"invalid mode transition from {self.mode} to {mode}"
        self.mode = mode
        if mode is not Mode.CANDIDATE:
            self._restart_wait.end()

    def _see_term(self, term: int) -> None:
        """Record the highest term that any node has mentioned."""
        self._max_term = max(self._max_term, term)

    def _ensure_term_at_least(self, source: str, term: int) -> Vote | None:
        """If ``term`` is newer than the current term, move to it and return a vote for ``source``.

        Otherwise return None.
        """
        self._see_term(term)
        if term <= self.coordination_state.term:
            return None
        vote = self.coordination_state.start_join(term)
        self._vote, self._voters = (source, vote), {}
        self._outbox.add(Persist(self.coordination_state.term, self.coordination_state.accepted))
        if self.mode is not Mode.CANDIDATE:
            self._become_candidate(f"term {term} of node {source}")
        return vote

    def _on_disconnected(self, node_id: str) -> None:
        """Become a candidate if the disconnected node was the master; as the master, remove that node."""
        self._connected.pop(node_id, None)
        if self.mode is Mode.FOLLOWER and node_id == self.leader_id:
            self._lost_leader = node_id
            self._become_candidate("connection to the master broke")
        elif self._leadership is not None:
            self._leadership.remove(node_id, "disconnected")

    # --- elections ---------------------------------------------------------------------------------------------------

    def _schedule_election(self) -> None:
        """Set the election timer to a random delay whose upper limit grows with each attempt."""
        settings = self._settings
        longest = settings.election_initial_timeout_s + self._attempt * settings.election_back_off_s
        delay_s = self._random() * min(longest, settings.election_max_timeout_s)
        if self._attempt > 0:
            delay_s += settings.election_duration_s
        self._attempt += 1
        self._outbox.set_timer("election", delay_s)

    def _on_election_due(self) -> None:
        """Start a pre-vote round: ask all connected nodes whether they know a master or would vote for this node."""
        assert self.mode is Mode.CANDIDATE
        self._round += 1
        self._restart_wait.begin_round()
        self._pre_votes = set()
        for node_id in self._connected:
            self._outbox.send(node_id, PreVote(self.coordination_state.term, self._round))
        self._schedule_election()
        self._count_pre_vote(self.me.id)

    def _on_pre_vote(self, source: str, message: PreVote) -> None:
        """Answer a pre-vote with this node's term, last accepted state, known master and willingness to vote."""
        self._see_term(message.term)
        last_term, last_version = max(self.coordination_state.accepted_at, self._restart_wait.newest)
        leader_id = self.leader_id if self.leader_id != source else None
        is_willing = not self._restart_wait.is_waiting and self._problem is None
        self._outbox.send(
            source,
            PreVoteAnswer(self.coordination_state.term, last_term, last_version, leader_id, message.round, is_willing),
        )

    def _on_pre_vote_answer(self, source: str, message: PreVoteAnswer) -> None:
        """Ask to join the master that the answer names, or count the pre-vote if the sender's state is not newer."""
        self._see_term(message.term)
        if self.mode is not Mode.CANDIDATE or message.leader_id == self.me.id:
            return
        self._restart_wait.record_answer(source, (message.last_term, message.last_version))
        if message.leader_id is not None:
            self._ask_to_join(message.leader_id)
        elif message.is_willing and message.round == self._round and self._pre_votes is not None:
            if (message.last_term, message.last_version) <= self.coordination_state.accepted_at:
                self._count_pre_vote(source)
            elif self._restart_wait.may_nominate(source):
                self._pre_votes = None
                self._nominate(source)

    def _ask_to_join(self, leader_id: str) -> None:
        """Ask to join the master that another node reported, instead of starting an election.

        Do nothing if this node is unhealthy.
        """
        if self._problem is not None:
            return
        coordination = self.coordination_state.accepted.coordination
        vote = None
        if self._vote is not None and self._vote[0] == leader_id and self._vote[1].term == self.coordination_state.term:
            vote = self._vote[1]
        uuid = coordination.cluster_uuid if coordination.is_cluster_uuid_committed else ""
        self._outbox.send(leader_id, JoinRequest(self.coordination_state.term, self.me, uuid, vote))

    def _count_pre_vote(self, source: str) -> None:
        """Record a pre-vote, and start an election if there is a quorum and this node may become master."""
        assert self._pre_votes is not None
        self._pre_votes.add(source)
        if (
            self.me.is_master_eligible
            and self._problem is None
            and not self._restart_wait.is_waiting
            and self._restart_wait.newest <= self.coordination_state.accepted_at
            and self.coordination_state.is_election_quorum(self._pre_votes)
        ):
            self._pre_votes = None
            self._start_election()

    def _start_election(self) -> None:
        """Vote for this node in a new term and ask for the others' votes, if it is in a voting configuration."""
        coordination = self.coordination_state.accepted.coordination
        if self.me.id not in coordination.accepted_config and self.me.id not in coordination.committed_config:
            if self._leadership is not None:
                self._become_candidate("not in the voting configuration")
            return
        term = max(self.coordination_state.term, self._max_term) + 1
        for node_id in self._connected:
            self._outbox.send(node_id, StartJoin(term))
        vote = self._ensure_term_at_least(self.me.id, term)
        assert vote is not None
        self._on_join(self.me.id, vote, self.me)

    def _abdicate(self, leadership: Leadership, successor: str | None) -> None:
        """Step down by asking all nodes to vote for a successor in a new term, or simply become a candidate if there is
        none.

        If ``successor`` is given and cannot take over now, this node stays master.
        """
        self._step_down = None
        if successor is not None and not self._can_take_over(successor):
            self._outbox.add(Report(f"the master does not step down: node {successor} cannot take over"))
            return
        chosen = successor or leadership.choose_successor()
        if chosen is None or chosen not in self._connected:
            self._become_candidate("stepped down, and no other node can take over")
            return
        self._nominate(chosen)

    def _nominate(self, chosen: str) -> None:
        """Vote for another node in a new term, and ask all nodes to do the same."""
        term = max(self.coordination_state.term, self._max_term) + 1
        self._outbox.add(Report(f"steps down in favour of node {chosen} in term {term}"))
        for node_id in self._connected:
            self._outbox.send(node_id, StartJoin(term, chosen))
        vote = self._ensure_term_at_least(chosen, term)
        assert vote is not None
        if self._problem is None:  # A vote would make this node a member again.
            self._outbox.send(chosen, Join(vote, self.me))
        self._defer_to_successor()

    def _can_take_over(self, node_id: str) -> bool:
        """Return True if the node is a connected, master-eligible member, so that it can succeed this master."""
        node = self.coordination_state.accepted.nodes.get(node_id)
        return node is not None and node.is_master_eligible and node_id in self._connected

    def _defer_to_successor(self) -> None:
        """Postpone this node's own candidacy by one election's duration, so that the successor it voted for can win."""
        self._attempt = max(self._attempt, 1)
        self._schedule_election()

    def _on_start_join(self, source: str, message: StartJoin) -> None:
        """Vote for the sender, or for the successor that it names, if the message starts a newer term.

        An unhealthy node does not vote, because that would make it a member.
        """
        if self._problem is not None and self.mode is Mode.CANDIDATE:
            self._see_term(message.term)
            return
        candidate = message.successor or source
        vote = self._ensure_term_at_least(candidate, message.term)
        if vote is None:
            self._on_rival_candidate(candidate, message.term)
            return
        if candidate == self.me.id:
            self._on_join(self.me.id, vote, self.me)
        else:
            self._outbox.send(candidate, Join(vote, self.me))
            self._pre_votes = None  # Its own election would only take the vote away again.
            if message.successor is not None:
                self._defer_to_successor()
            else:
                self._schedule_early_election()

    def _on_rival_candidate(self, candidate: str, term: int) -> None:
        """Bring the next election forward, once per term, if another candidate runs in the term in which this node
        voted for itself.

        The vote may be split, so there is no point in waiting for this attempt to time out.
        """
        is_rival = self.mode is Mode.CANDIDATE and term == self.coordination_state.term and candidate != self.me.id
        if not is_rival or self._vote is None or self._vote[0] != self.me.id or self._split_term == term:
            return
        self._split_term = term
        self._schedule_early_election()

    def _schedule_early_election(self) -> None:
        """Schedule the next election after a short random delay, because the current term may have no winner.

        If it does have one, this node learns of it within a round trip or two.
        """
        settings = self._settings
        longest = settings.election_initial_timeout_s + self._attempt * settings.election_back_off_s
        # The delay grows with the cluster. Otherwise some node would start in every round trip and none would win.
        longest = min(longest, settings.election_duration_s) * max(1.0, len(self._connected) / 2)
        self._outbox.set_timer("election", settings.election_initial_timeout_s / 2 + self._random() * longest)

    def _on_health(self, problem: str | None) -> None:
        """Record a change of this node's health. An unhealthy master steps down, and an unhealthy follower leaves."""
        if problem == self._problem:
            return
        self._problem = problem
        self._outbox.add(
            Report(
                "this node is healthy again" if problem is None else f"this node takes no part in elections: {problem}"
            )
        )
        if problem is not None and self._leadership is not None:
            self._step_down = StepDown()
        elif problem is not None and (leader_id := self.leader_id) is not None:
            self._become_candidate("this node is unhealthy")
            self._outbox.send(leader_id, Leave(problem))

    def _on_join(self, source: str, vote: Vote, node: NodeInfo) -> None:
        """Count a vote and become master on a quorum. If already master, add the voter to the cluster."""
        self._see_term(vote.term)
        if self._leadership is not None:
            if vote.term == self.coordination_state.term:
                self._leadership.enqueue(NodeJoin(node))
                self.coordination_state.join(source, vote)
            return
        if self._problem is not None:
            return
        has_won = self.coordination_state.join(source, vote)
        self._voters[source] = node
        if has_won:
            self._become_leader()

    def _on_join_request(self, source: str, message: JoinRequest) -> None:
        """As the master, queue a node's join, or refuse it if the node's data belongs to another cluster."""
        self._see_term(message.term)
        if self._leadership is None:
            return
        coordination = self.coordination_state.accepted.coordination
        if message.cluster_uuid and message.cluster_uuid != coordination.cluster_uuid:
            reason = f"its data is of cluster {message.cluster_uuid}, this one is {coordination.cluster_uuid}"
            self._leadership.refuse_join(message.node, reason)
            return
        self._leadership.enqueue(NodeJoin(message.node))
        if message.vote is not None:
            self.coordination_state.join(source, message.vote)

    # --- publications of the master ----------------------------------------------------------------------------------

    def _on_publish(self, source: str, state: ClusterState) -> None:
        """Accept and persist a published state and follow its sender, or reply with a rejection."""
        term, version = state.coordination.term, state.version
        self._ensure_term_at_least(source, term)
        if self._problem is not None:
            self._outbox.send(source, Leave(self._problem))
            return
        if has_other_master(self.coordination_state.accepted.coordination, state.coordination):
            # Versions of this term are ambiguous. The rejection makes the sender seek election in a new one.
            self._ensure_term_at_least(source, term + 1)
        try:
            self.coordination_state.publish_request(state)
        except Rejected:
            self._outbox.send(source, PublishRejected(term, version, self.coordination_state.term))
            return
        self._outbox.add(Persist(self.coordination_state.term, state))
        self._become_follower(source)
        join = None
        if self._vote is not None and self._vote[0] == source and self._vote[1].term == term:
            join = Join(self._vote[1], self.me)
        self._outbox.send(source, Published(term, version, join))

    def _count_late_vote(self, answer: Published, source: str) -> None:
        """Count the vote attached to a follower's acceptance of a publication.

        If a master-eligible follower has not voted for this node, its vote went elsewhere, and a new election is
        triggered to gain it.
        """
        if answer.join is not None and answer.join.vote.term == self.coordination_state.term:
            if self._leadership is not None and self.coordination_state.accepted.nodes.get(source) != answer.join.node:
                # The node has restarted since it joined, so its shards are no longer open.
                self._leadership.enqueue(NodeJoin(answer.join.node))
            try:
                self.coordination_state.join(source, answer.join.vote)
            except Rejected:
                return
        elif source not in self.coordination_state.join_votes:
            node = self.coordination_state.accepted.nodes.get(source)
            if node is not None and node.is_master_eligible:
                self._max_term = max(self._max_term, self.coordination_state.term + 1)

    def _on_commit(self, source: str, term: int, version: int) -> None:
        """Commit and apply the accepted state, and acknowledge that to the master."""
        if self.coordination_state.commit(term=term, version=version):
            self._outbox.add(Persist(self.coordination_state.term, self.coordination_state.accepted))
        self._outbox.add(Apply(self.coordination_state.accepted))
        self._outbox.send(source, Applied(term, version))

    # --- checks ------------------------------------------------------------------------------------------------------

    def _check_leader(self) -> None:
        """As a follower, send a liveness check to the master and start its timeout."""
        if self.mode is Mode.FOLLOWER:
            assert self.leader_id is not None
            self._outbox.send(self.leader_id, LeaderCheck(self.coordination_state.term))
            self._outbox.set_timer("leader_timeout", self._settings.leader_check_timeout_s)

    def _on_leader_answer(self, source: str, is_ok: bool) -> None:
        """Schedule the next leader check, or become a candidate if the master rejected this one."""
        if self.mode is not Mode.FOLLOWER or source != self.leader_id or not self._outbox.is_pending("leader_timeout"):
            return
        self._outbox.cancel_timer("leader_timeout")
        if is_ok:
            self._check_failures = 0
            self._outbox.set_timer("leader_check", self._settings.leader_check_interval_s)
        else:
            self._become_candidate("the master does not know this node as a member")

    def _on_leader_check_failed(self) -> None:
        """Retry a leader check that timed out, or become a candidate when the retries are used up."""
        self._check_failures += 1
        if self._check_failures >= self._settings.leader_check_retries:
            self._lost_leader = self.leader_id
            self._become_candidate("the master does not answer")
        else:
            self._check_leader()

    def _on_follower_check(self, source: str, term: int) -> None:
        """Answer a master's liveness check, first moving to its term if that is newer.

        A healthy candidate that has accepted no state of that term starts to follow the sender.
        """
        self._ensure_term_at_least(source, term)
        is_ok = term == self.coordination_state.term and self._problem is None
        if is_ok and self.mode is not Mode.FOLLOWER:
            # Only one node can be master in this term, and the sender claims to be. But a candidate that has already
            # accepted a state of this term has left the cluster and must rejoin.
            if self.mode is Mode.CANDIDATE and self.coordination_state.accepted_at[0] < self.coordination_state.term:
                self._become_follower(source)
            else:
                is_ok = False
        self._outbox.send(source, FollowerCheckAnswer(self.coordination_state.term, is_ok))
