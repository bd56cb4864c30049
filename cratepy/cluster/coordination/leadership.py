"""Does the master's work: computes cluster states, publishes them in two phases and checks the followers.

A `Leadership` is created when a node wins an election and discarded when it stops being master. One publication is in
flight at a time, and the tasks that arrive meanwhile are batched into the next state::

    queue ─► next state ─► Publish to all ─► quorum accepted ─► Commit to all ─► all applied or grace over ─► reply
                 ▲                                │ no quorum possible, or timeout: has_failed                  │
                 └────────────────────────────────┴─────────────────────────────────────────────────────────────┘

A publication that contains only started shards waits a few milliseconds for the other shards of their tables. The
shards of a new table start on several nodes at about the same time, and so need only one publication.

A command is answered once all reachable nodes have applied its state. Its client hears of that only when the state is
settled (:mod:`cratepy.cluster.lease_grants`). A node that does not apply a state in time is *lagging*: its lease is not
renewed, later publications do not wait for it, and it is removed after the lag timeout. A node that says that it is
still writing to its disk gets more time.
"""

from __future__ import annotations

import itertools
import logging
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import field
from typing import Final, assert_never

import msgspec

from cratepy.cluster.allocation.allocation import change_nodes, shard_counts
from cratepy.cluster.coordination.ancestry import record_election
from cratepy.cluster.coordination.coordination_state import CoordinationState, Rejected, choose_voting_config
from cratepy.cluster.coordination.deduplication import ChangeDeduplicator
from cratepy.cluster.coordination.messages import (
    Answered,
    Apply,
    Change,
    Commit,
    FollowerCheck,
    FollowerCheckAnswer,
    JoinRefused,
    OutcomeLost,
    Persist,
    Publish,
    Published,
    PublishRejected,
    Refused,
    Report,
)
from cratepy.cluster.coordination.outbox import Outbox
from cratepy.cluster.coordination.settings import CoordinationSettings
from cratepy.cluster.metadata.commands import apply
from cratepy.cluster.metadata.segment_formats import SegmentFormatSwitch
from cratepy.errors import CrateError, InternalError, TooManyRequests
from cratepy.model.cluster.commands import Command, ShardsStarted
from cratepy.model.cluster.state import ClusterState, NodeInfo, TableState
from cratepy.support.records import dataclass

logger = logging.getLogger(__name__)

#: Commands waiting at the master for the next publication.
MASTER_QUEUE_MAX: Final = 10_000
#: Commands put into one publication.
MASTER_BATCH_MAX: Final = 1_000
#: One cluster state removes the nodes of at most this many shard copies, or a single node.
REMOVED_COPIES_MAX: Final = 10_000
#: How long a publication that only starts shards waits for the other shards of the same tables to be reported.
STARTED_SHARDS_GATHER_S: Final = 0.005

replace = msgspec.structs.replace


@dataclass(frozen=True, slots=True)
class BecomeLeader:
    """The task that publishes the first state of a term.

    It is published even if nothing changed, to prove the majority.
    """

    #: The reachable nodes. Members of the old state that are among them stay, even if they have not voted.
    reachable: frozenset[str]
    voters: tuple[NodeInfo, ...]


@dataclass(frozen=True, slots=True)
class NodeJoin:
    """A master task that adds a node to the cluster."""

    node: NodeInfo


@dataclass(frozen=True, slots=True)
class NodeLeave:
    """A master task that removes a node from the cluster."""

    node_id: str
    reason: str


@dataclass(frozen=True, slots=True)
class CommandTask:
    """A master task that applies a submitted change. ``ticket`` matches the answer to the submission."""

    ticket: int
    change: Change


type Task = BecomeLeader | NodeJoin | NodeLeave | CommandTask


@dataclass(slots=True)
class Publication:
    """A cluster state that is being published, with the progress of each node."""

    state: ClusterState
    answers: list[tuple[int, CrateError | None]]
    accepted: set[str] = field(default_factory=set)
    applied: set[str] = field(default_factory=set)
    failed: set[str] = field(default_factory=set)
    is_committed: bool = False

    @property
    def at(self) -> tuple[int, int]:
        """Return the term and version of the state being published."""
        return self.state.coordination.term, self.state.version


def report_command_bug(command: Command, bug: Exception) -> InternalError:
    """Log an unexpected error in applying a command, and return the answer. The state has not changed."""
    name = type(command).__name__
    logger.error("the command %s failed", name, exc_info=bug)
    return InternalError(f"internal error in {name}, which has changed nothing; see the log of the master")


class Leadership:
    """The state and duties of a master during one term."""

    def __init__(
        self,
        *,
        me: NodeInfo,
        kernel: CoordinationState,
        outbox: Outbox,
        settings: CoordinationSettings,
        new_id: Callable[[], str],
        count_vote: Callable[[Published, str], None],
        is_settled: Callable[[int], bool],
    ) -> None:
        self._me = me
        self._kernel = kernel
        self._outbox = outbox
        self._settings = settings
        self._new_id = new_id
        self._count_vote = count_vote
        self._is_settled = is_settled
        self._queue: deque[Task] = deque()
        self._may_reconfigure = False
        #: The number of tasks being held back for batching, and whether the batching delay has passed.
        self._batched_tasks = 0
        self._is_batch_due = False
        self._deduplicator = ChangeDeduplicator()
        self._segment_format = SegmentFormatSwitch()
        self._failures: dict[str, int] = {}
        self._applied: dict[str, int] = {}
        self._lagging: dict[str, int] = {}
        #: The lagging nodes that have asked for patience. The next publication waits for them, so that they catch up.
        self._slow: set[str] = set()
        #: Nodes that are about to be removed. No message to them may renew their leases (:mod:`cratepy.cluster.lease`).
        self._leaving: set[str] = set()
        #: Nodes that have failed their checks, until the state that removes them is published.
        self._expelled: set[str] = set()
        self._committed: tuple[int, int] | None = None
        self.publication: Publication | None = None
        #: Set when this node can no longer be master. The coordinator then steps down.
        self.has_failed = False

    # --- the queue ---------------------------------------------------------------------------------------------------

    @property
    def pending(self) -> int:
        """Return the number of queued master tasks."""
        return len(self._queue)

    def is_active_member(self, node_id: str) -> bool:
        """Return True if the node is a cluster member and is not about to be removed."""
        return node_id in self._kernel.accepted.nodes and node_id not in self._leaving

    def is_lagging(self, node_id: str) -> bool:
        """Return True if a publication has ended without the node, which has not applied that state since."""
        return node_id in self._lagging

    def enqueue(self, task: Task) -> None:
        """Queue a task for the next cluster state.

        A node that can send but not receive asks to join just as it fails its checks. That request is ignored. Its
        removal closes the connection, so its next request arrives only once the link works both ways.
        """
        if not (isinstance(task, NodeJoin) and task.node.id in self._expelled):
            self._queue.append(task)

    def submit(self, ticket: int, change: Change) -> None:
        """Queue a change, or reject it with TooManyRequests if the queue is full."""
        if len(self._queue) >= MASTER_QUEUE_MAX:
            error = TooManyRequests(f"the master has {len(self._queue)} cluster state changes waiting")
            self._outbox.add(Answered(ticket, self._kernel.accepted.version, error))
            return
        self._queue.append(CommandTask(ticket, change))

    def process_queue(self) -> bool:
        """Process a batch of queued tasks and publish the resulting state.

        Do nothing while a publication is in flight or is being delayed. If the batch needs no publication, answer its
        commands at once. Return True if a publication was attempted, or if the batch changed nothing and more tasks are
        queued.
        """
        if self.publication is not None or not (self._queue or self._may_reconfigure):
            return False
        if self._should_delay_publication():
            return False
        self._outbox.cancel_timer("gather")
        self._is_batch_due = False
        self._may_reconfigure = False
        tasks = [self._queue.popleft() for _ in range(min(len(self._queue), MASTER_BATCH_MAX))]
        base = self._kernel.accepted
        state, answers, is_forced = self._next_state(base, tasks)
        if state is base and not is_forced:
            for ticket, error in answers:
                self._outbox.add(Answered(ticket, base.version, error))
            return bool(self._queue)
        self._publish(base, state, answers)
        return True

    def _should_delay_publication(self) -> bool:
        """Return True if the next publication should wait for more shard-started reports, and start the batching timer
        if so.
        """
        if self._is_batch_due or not self._queue:
            return False
        is_waiting = self._outbox.is_pending("gather")
        if is_waiting and len(self._queue) == self._batched_tasks:
            return True
        commands = (task.change.command if isinstance(task, CommandTask) else None for task in self._queue)
        if not is_worth_batching(commands, self._kernel.accepted.tables):
            return False
        self._batched_tasks = len(self._queue)
        if not is_waiting:
            self._outbox.set_timer("gather", STARTED_SHARDS_GATHER_S)
        return True

    def on_batch_timeout(self) -> None:
        """End the wait for more shard-started reports when the batching timer fires."""
        self._is_batch_due = True

    def _next_state(
        self, base: ClusterState, tasks: Iterable[Task]
    ) -> tuple[ClusterState, list[tuple[int, CrateError | None]], bool]:
        """Apply the tasks to ``base``. Return the new state, each command's outcome, and True if it must be published
        even if unchanged.

        The new state still has the version and term of ``base``.
        """
        nodes, commands, is_forced, has_restarted = dict(base.nodes), [], False, False
        for task in tasks:
            match task:
                case BecomeLeader(reachable, voters):
                    is_forced = True
                    has_restarted = not any(_is_same_process(node, base.nodes.get(node.id)) for node in voters)
                    nodes = {node_id: node for node_id, node in nodes.items() if node_id in reachable}
                    nodes.update((node.id, node) for node in voters)
                case NodeJoin(node):
                    namesake = next((n for n in nodes.values() if n.name == node.name and n.id != node.id), None)
                    if namesake is not None:
                        self.refuse_join(node, f"its name is that of node {namesake.id} at {namesake.host}")
                        continue
                    nodes[node.id] = node
                    self._leaving.discard(node.id)
                    # A node that has not applied the latest state needs a publication to become a follower.
                    is_forced |= self._applied.get(node.id) != base.version
                case NodeLeave(node_id, reason):
                    removed = nodes.pop(node_id, None)
                    if removed is not None:
                        self._outbox.add(Report(f"removing node {removed.name} from the cluster: {reason}"))
                    self._leaving.discard(node_id)
                case CommandTask():
                    commands.append(task)
                case _:
                    assert_never(task)
        nodes[self._me.id] = self._me
        silent = self._unresponsive_nodes()
        if not has_restarted and (postponed := self._postpone_removals(base, nodes)):
            nodes.update(postponed)
            silent = silent.union(postponed)
        state = base if nodes == base.nodes else change_nodes(base, nodes, silent)
        if has_restarted and state.settings_transient:
            state = replace(state, settings_transient={})
        answers: list[tuple[int, CrateError | None]] = []
        self._deduplicator.begin(base)
        for change, tickets in _merge_started_reports(commands):
            try:
                state = self._deduplicator.apply_once(
                    state, change, lambda before, command: apply(before, command, silent)
                )
                answers += [(ticket, None) for ticket in tickets]
            except CrateError as error:
                answers += [(ticket, error) for ticket in tickets]
            except Exception as bug:  # It would stop this master, and then each successor that is sent the command.
                refusal = report_command_bug(change.command, bug)
                answers += [(ticket, refusal) for ticket in tickets]
        state = self._deduplicator.record_applied(state)
        coordination = base.coordination
        if coordination.committed_config == coordination.accepted_config:
            config = self._wanted_config(state, coordination.accepted_config)
            if config != coordination.accepted_config:
                state = replace(state, coordination=replace(state.coordination, accepted_config=config))
        return self._segment_format.apply(base, state), answers, is_forced

    def _postpone_removals(self, base: ClusterState, staying: Collection[str]) -> dict[str, NodeInfo]:
        """Queue again, and return, the leaving members whose shard copies exceed what one state may reassign.

        Reassigning the shards of a whole zone at once would keep the master from answering its followers' checks.
        """
        leaving = [node_id for node_id in base.nodes if node_id not in staying]
        if len(leaving) < 2:
            return {}
        counts = shard_counts(base)
        totals = itertools.accumulate(counts[node_id] for node_id in leaving)
        postponed = [n for n, total in zip(leaving, totals, strict=True) if total > REMOVED_COPIES_MAX]
        postponed = [node_id for node_id in postponed if node_id != leaving[0]]
        self._queue.extendleft(NodeLeave(node_id, "postponed") for node_id in postponed)
        self._leaving.update(postponed)
        return {node_id: base.nodes[node_id] for node_id in postponed}

    def _unresponsive_nodes(self) -> frozenset[str]:
        """Return the followers that may be gone, because they lag behind in applying states or have failed a check."""
        return frozenset(self._lagging.keys() | {node_id for node_id, count in self._failures.items() if count})

    def _may_shrink(self, state: ClusterState) -> bool:
        """Return True if the voting configuration may shrink automatically."""
        setting = state.setting("cluster.auto_shrink_voting_configuration")
        return self._settings.auto_shrink if setting is None else setting is True

    def _wanted_config(self, state: ClusterState, current: tuple[str, ...]) -> tuple[str, ...]:
        """Return the ids of the nodes that should form the voting configuration of ``state``."""
        voters = self._kernel.join_votes
        live = [node.id for node in state.nodes.values() if node.is_master_eligible and node.id in voters]
        return choose_voting_config(
            live=live,
            master_id=self._me.id,
            current=current,
            retired=state.coordination.retired,
            may_shrink=self._may_shrink(state),
        )

    def choose_successor(self) -> str | None:
        """Return the id of the best next master: the other voter that has applied the newest state.

        Only current followers that are not being decommissioned qualify. Return None if there is none.
        """
        coordination = self._kernel.accepted.coordination
        voters = [n for n in coordination.accepted_config if n in self._failures and n not in coordination.retired]
        return min(voters, key=lambda n: (-self._applied.get(n, 0), n), default=None)

    # --- publication -------------------------------------------------------------------------------------------------

    def _publish(self, base: ClusterState, state: ClusterState, answers: list[tuple[int, CrateError | None]]) -> None:
        """Start publishing ``state`` as the version after ``base``. ``answers`` are delivered when that ends."""
        coordination = state.coordination
        holders = {*base.nodes, *(() if self._is_settled(base.version) else base.coordination.departed)}
        state = replace(
            state,
            version=base.version + 1,
            master_id=self._me.id,
            coordination=replace(
                coordination,
                term=self._kernel.term,
                cluster_uuid=coordination.cluster_uuid or self._new_id(),
                elections=record_election(base, self._kernel.term, self._me.ephemeral_id),
                departed=tuple(sorted(holders - state.nodes.keys())),
            ),
        )
        try:
            self._kernel.begin_publication(state)
        except Rejected:
            self._report_unknown_outcomes(answers)
            self.has_failed = True
            return
        publication = self.publication = Publication(state, answers)
        self._outbox.set_timer("publication", self._settings.publish_timeout_s)
        message = Publish(state, (base.coordination.term, base.version))
        for node_id in state.nodes:
            if node_id != self._me.id:
                self._outbox.send(node_id, message)
                if node_id not in self._failures:
                    self._failures[node_id] = 0
                    self._outbox.set_timer(f"follower_check:{node_id}", self._settings.follower_check_interval_s)
        for node_id in [known for known in self._failures if known not in state.nodes]:
            self._forget(node_id)
        self._kernel.publish_request(state)
        self._outbox.add(Persist(self._kernel.term, state))
        self._on_accepted(self._me.id, publication)

    def _forget(self, node_id: str) -> None:
        """Stop checking a node that is no longer a member, and cancel its timers."""
        del self._failures[node_id]
        self._applied.pop(node_id, None)
        self._lagging.pop(node_id, None)
        for name in ("follower_check", "follower_timeout", "lag"):
            self._outbox.cancel_timer(f"{name}:{node_id}")

    def on_published(self, source: str, answer: Published) -> None:
        """Count a follower's acceptance of a published state, and any vote attached to it.

        Commit the state if that makes a quorum. If it is already committed, send the follower the commit.
        """
        publication = self.publication
        if publication is not None and publication.at == (answer.term, answer.version):
            self._count_vote(answer, source)
            self._on_accepted(source, publication)
        elif self._committed == (answer.term, answer.version) and source not in self._leaving:
            # The follower missed the grace period. Nothing waits for it, but it must learn that its state is committed.
            self._count_vote(answer, source)
            self._outbox.send(source, Commit(answer.term, answer.version))

    def _on_accepted(self, source: str, publication: Publication) -> None:
        """Count a node's acceptance and commit on a quorum. If already committed, send that node the commit."""
        term, version = publication.at
        publication.accepted.add(source)
        if publication.is_committed:
            if source != self._me.id and source not in self._leaving:
                self._outbox.send(source, Commit(term, version))
        elif self._kernel.publish_response(source, term=term, version=version):
            self._commit(publication)
        self._check_progress()

    def _commit(self, publication: Publication) -> None:
        """Send the commit to the nodes that accepted the state, and apply the state on this node."""
        term, version = publication.at
        publication.is_committed = True
        self._committed = publication.at
        # Send the commits first: followers then apply concurrently with this node, and their path is the longer one.
        for node_id in sorted(publication.accepted - {self._me.id} - self._leaving):
            self._outbox.send(node_id, Commit(term, version))
        if self._kernel.commit(term=term, version=version):
            self._outbox.add(Persist(self._kernel.term, self._kernel.accepted))
        self._outbox.add(Apply(self._kernel.accepted))
        publication.applied.add(self._me.id)
        self._outbox.cancel_timer("publication")
        self._outbox.set_timer("apply_grace", self._settings.apply_grace_s)

    def on_rejected(self, source: str, answer: PublishRejected) -> None:
        """Record that a node rejected the current publication, and fail that if a quorum is now impossible.

        A rejection of any other state is ignored.
        """
        publication = self.publication
        if publication is not None and publication.at == (answer.term, answer.version):
            publication.failed.add(source)
            self._check_progress()

    def on_applied(self, source: str, version: int) -> None:
        """Record that a follower has applied the state with this version."""
        self._applied[source] = max(self._applied.get(source, 0), version)
        if version >= self._lagging.get(source, version + 1):
            del self._lagging[source]
            self._outbox.cancel_timer(f"lag:{source}")
        if self.publication is not None and version >= self.publication.state.version:
            self.publication.applied.add(source)
            self._check_progress()

    def _check_progress(self) -> None:
        """Fail the publication if a quorum has become impossible, or finish it if no responsive node still has to apply
        it.
        """
        publication = self.publication
        assert publication is not None
        nodes = publication.state.nodes
        if not publication.is_committed:
            possible = nodes.keys() - publication.failed
            if not self._kernel.is_publish_quorum(possible):
                self._fail_publication("too many nodes refused it or are gone")
        elif all(n in publication.applied or n in publication.failed or self._is_given_up(n) for n in nodes):
            self._finish_publication()

    def _is_given_up(self, node_id: str) -> bool:
        return node_id in self._lagging and node_id not in self._slow

    def on_publish_timeout(self) -> None:
        """Fail the current publication unless it has been committed."""
        if self.publication is not None and not self.publication.is_committed:
            self._fail_publication(f"not accepted by a majority within {self._settings.publish_timeout_s:g} s")

    def on_grace_over(self) -> None:
        """Finish a committed publication when the grace period ends, without waiting for the nodes that have not
        applied it.
        """
        if self.publication is not None and self.publication.is_committed:
            self._finish_publication()

    def _fail_publication(self, why: str) -> None:
        """Abandon the publication, report its changes' outcomes as unknown, and make this master step down."""
        assert self.publication is not None
        self._outbox.add(Report(f"publication of state {self.publication.state.version} failed: {why}"))
        self._report_unknown_outcomes(self.publication.answers)
        self.publication = None
        self.has_failed = True

    def _finish_publication(self) -> None:
        """End a committed publication: answer its changes and start lag timers for nodes that have not applied it."""
        publication, self.publication = self.publication, None
        assert publication is not None
        self._outbox.cancel_timer("apply_grace")
        self._slow.clear()
        self._expelled.intersection_update(publication.state.nodes)
        version = publication.state.version
        for node_id in publication.state.nodes:
            is_behind = node_id != self._me.id and self._applied.get(node_id, 0) < version
            if is_behind and node_id in self._failures and node_id not in self._lagging:
                self._lagging[node_id] = version
                self._outbox.set_timer(f"lag:{node_id}", self._settings.lag_timeout_s)
        for ticket, error in publication.answers:
            self._outbox.add(Answered(ticket, version, error))
        self._may_reconfigure = True

    def on_lag_timeout(self, node_id: str) -> None:
        """Remove a node that has lagged for too long."""
        if self._lagging.pop(node_id, None) is not None:
            self.remove(node_id, "lagging")

    def _report_unknown_outcomes(self, answers: Iterable[tuple[int, CrateError | None]]) -> None:
        """Report the outcome of each of these commands as unknown."""
        for ticket, _ in answers:
            self._outbox.add(OutcomeLost(ticket))

    def abandon(self) -> None:
        """Give up leadership: report the commands in flight as having an unknown outcome, and the queued ones as not
        attempted.
        """
        if self.publication is not None:
            self._report_unknown_outcomes(self.publication.answers)
            self.publication = None
        for task in self._queue:
            if isinstance(task, CommandTask):
                self._outbox.add(Refused(task.ticket))
        self._queue.clear()

    # --- followers ---------------------------------------------------------------------------------------------------

    def refuse_join(self, node: NodeInfo, reason: str) -> None:
        """Send a node the reason why it may not join, and log it."""
        self._outbox.send(node.id, JoinRefused(reason))
        self._outbox.add(Report(f"node {node.name} ({node.id}) may not join: {reason}"))

    def on_follower_check_due(self, node_id: str) -> None:
        """Send a liveness check to a follower that is still monitored, and start its timeout."""
        if node_id in self._failures:
            self._outbox.send(node_id, FollowerCheck(self._kernel.term))
            self._outbox.set_timer(f"follower_timeout:{node_id}", self._settings.follower_check_timeout_s)

    def on_follower_answer(self, source: str, answer: FollowerCheckAnswer) -> None:
        """Schedule a follower's next liveness check, and reset or increase its count of failures."""
        if source not in self._failures or not self._outbox.is_pending(f"follower_timeout:{source}"):
            return
        self._outbox.cancel_timer(f"follower_timeout:{source}")
        if answer.is_ok:
            self._failures[source] = 0
            self._outbox.set_timer(f"follower_check:{source}", self._settings.follower_check_interval_s)
        else:
            self._on_check_failed(source, retry_after_s=self._settings.follower_check_interval_s)

    def on_saving(self, source: str) -> None:
        """Restart the timers that run against a follower whose disk is slow.

        The wait is bounded, because the follower leaves by itself once its write has taken too long.
        """
        if source not in self._failures or source in self._leaving:
            return
        self._failures[source] = 0
        if source in self._lagging:
            self._slow.add(source)
            self._outbox.set_timer(f"lag:{source}", self._settings.lag_timeout_s)
        publication = self.publication
        if publication is None or source in publication.applied or source in publication.failed:
            return
        if publication.is_committed:
            self._outbox.set_timer("apply_grace", self._settings.apply_grace_s)
        else:
            self._outbox.set_timer("publication", self._settings.publish_timeout_s)

    def on_follower_timeout(self, node_id: str) -> None:
        """Count an unanswered follower check as a failure, with no delay before the retry."""
        if node_id in self._failures:
            self._on_check_failed(node_id, retry_after_s=0.0)

    def _on_check_failed(self, node_id: str, *, retry_after_s: float) -> None:
        """Count a failed follower check and schedule the next. Remove the node when the retries are used up."""
        self._failures[node_id] += 1
        if self._failures[node_id] < self._settings.follower_check_retries:
            self._outbox.set_timer(f"follower_check:{node_id}", retry_after_s)
            return
        self._failures[node_id] = 0
        self._outbox.set_timer(f"follower_check:{node_id}", self._settings.follower_check_interval_s)
        self._expelled.add(node_id)
        self.remove(node_id, "followers check retry count exceeded")

    def remove(self, node_id: str, reason: str) -> None:
        """Queue the removal of a node from the cluster, and stop waiting for it in the current publication."""
        members: Collection[str] = self._kernel.accepted.nodes
        if node_id == self._me.id or (node_id not in members and node_id not in self._failures):
            return
        self._queue.append(NodeLeave(node_id, reason))
        self._leaving.add(node_id)
        if self.publication is not None and node_id not in self.publication.applied:
            self.publication.failed.add(node_id)
            self._check_progress()


def _merge_started_reports(tasks: Iterable[CommandTask]) -> Iterator[tuple[Change, list[int]]]:
    """Yield the changes to apply, each with the tickets that it answers. Consecutive ``ShardsStarted`` become one.

    Every command copies the mapping of all tables, and a recovery has all nodes reporting at once. Such a report is
    never rejected and may be applied twice, so it needs no id.
    """
    for are_reports, group in itertools.groupby(tasks, lambda task: isinstance(task.change.command, ShardsStarted)):
        run = list(group)
        if are_reports and len(run) > 1:
            reports = [task.change.command for task in run if isinstance(task.change.command, ShardsStarted)]
            merged = ShardsStarted(tuple(copy for report in reports for copy in report.copies))
            yield Change(merged), [task.ticket for task in run]
        else:
            yield from ((task.change, [task.ticket]) for task in run)


def _is_same_process(node: NodeInfo, known: NodeInfo | None) -> bool:
    """Return True if the node has not restarted since it was recorded as ``known``.

    If every voter has restarted, the whole cluster has, and the transient settings are discarded.
    """
    return known is not None and known.ephemeral_id == node.ephemeral_id


def is_worth_batching(commands: Iterable[Command | None], tables: Mapping[str, TableState]) -> bool:
    """Return True if all queued commands are ``ShardsStarted`` and other primaries of their tables are still
    initializing.

    None in ``commands`` stands for a task that is not a command. Like any other kind of command, it is never delayed.
    """
    reported: dict[str, set[int]] = {}
    for command in commands:
        if not isinstance(command, ShardsStarted):
            return False
        for copy in command.copies:
            reported.setdefault(copy.table_uuid, set()).add(copy.shard)
    return any(
        copy.is_primary and copy.state == "initializing" and routing.shard not in shards
        for uuid, shards in reported.items()
        if uuid in tables
        for routing in tables[uuid].routing
        for copy in routing.copies
    )
