"""Forms a node's verdict on its own health, four times a second.

The *verdict* is a :class:`NodeHealth`, which is healthy or names an impairment. A node's *lease* is the time for which
its last contact with the master lets it count on being a member.

A node *withdraws* if its disk is bad or the master tells it to: it gives up its lease, fails its checks, and does not
join again until the fault is over. A node that has lost its lease asks its peers whether the cluster goes on without
it. Nothing here waits for the disk or for the coordinator, which a hung disk stops.

Time is counted in checks, so that a pause of this process is not mistaken for a slow disk or a silent peer.

A node whose probe has taken a second asks its peers, which then probe their own disks. By the time that it has to
decide, it knows whether they are as slow. A primary asks a late replica's node in the same way, and waits longer if a
disk explains the delay. A member whose syncs take two seconds or more also restarts the timeouts of requests and
writes, as a slow transfer does, because the first row of a new partition waits for about 15 syncs in a row.

``Driver`` runs the coordinator. It tells whether the node has a lease, and for how long the running write of the
cluster state has lasted (``saving_s``). A *sync* is an fsync, and a *probe* a small test write that times one.
*Probation* is the time for which a node that has withdrawn must be free of faults before it returns.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Final

import trio

from cratepy import limits
from cratepy.cluster.coordination.settings import CoordinationSettings
from cratepy.cluster.driver import Driver
from cratepy.cluster.health.broken_links import LINK_MESSAGE_VALID_S, BrokenLinks, Complaint, LinkDecision
from cratepy.cluster.health.disk_limits import SYNC_HUNG_S, SYNC_SLOW_S, SYNC_SUSPECT_S, find_sync_limit_s
from cratepy.cluster.health.disk_probe import DiskProbe
from cratepy.cluster.health.peer_reports import HEALTH_REPORT_VALID_S, HealthQuery, HealthReport, PeerReports
from cratepy.cluster.health.peer_silence import PeerSilence
from cratepy.cluster.health.probation import Probation
from cratepy.cluster.transport.coordination_actions import COMPLAINT_ACTION, DECISION_ACTION
from cratepy.cluster.transport.transport import Transport
from cratepy.model.cluster.machines import get_machine_id
from cratepy.model.cluster.node_health import HEALTHY, Impairment, NodeHealth
from cratepy.model.cluster.state import ClusterState, NodeInfo
from cratepy.model.cluster.table_health import find_nodes_with_only_copies
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Task, TaskSupervisor
from cratepy.storage.io.filesystem import FileSystem

logger = logging.getLogger(__name__)

#: The interval between a healthy node's pings, and between the queries and complaints of one that has a problem.
HEALTH_ROUND_S: Final = 1.0
#: A node without a master closes its connection to a peer that has not answered a ping for this long. It thus knows
#: less than five seconds after its last contact with the master that it is cut off.
SILENT_PEER_S: Final = 2.5
#: The time that the master gets to resolve a broken link after the first complaint.
LINK_RESOLUTION_S: Final = 10.0
#: A node is unhealthy after this time without a lease, which is longer than a failover takes.
LEASE_LAPSE_S: Final = 5.0
#: The most syncs that one write needs, which is when it starts a new file.
SYNCS_PER_WRITE_MAX: Final = 4
#: The most syncs that a write waits for on a replica, whose node may first have to save a state and create the copy.
SYNCS_PER_REPLICA_WAIT_MAX: Final = 12
#: With syncs this long, the creation of a shard or a flush comes close to the timeouts of requests, which then pause.
SYNC_DELAYING_S: Final = 2.0


class HealthMonitor:
    """Keeps ``verdict`` up to date, and calls ``on_change`` when it changes and while the node is cut off."""

    def __init__(
        self,
        *,
        me: NodeInfo,
        transport: Transport,
        driver: Driver,
        directory: Path,
        files: FileSystem,
        settings: CoordinationSettings,
        state: Callable[[], ClusterState],
        is_quorum: Callable[[Collection[str]], bool],
        learn: Callable[[NodeInfo], None],
        on_change: Callable[[], None],
    ) -> None:
        self._me = me
        self._transport = transport
        self._driver = driver
        self._directory = directory
        self._state = state
        # Tells whether these nodes are enough to elect a master.
        self._is_quorum = is_quorum
        # Makes the address of a node known, so that messages can be sent to it.
        self._learn = learn
        self._on_change = on_change
        #: Followers are as patient with each other as the master is with them.
        self._unreachable_after_s = settings.follower_check_retries * settings.follower_check_timeout_s
        self._check_period_s = settings.follower_check_interval_s + settings.follower_check_timeout_s
        #: The monitor's own clock in seconds, which only ``_check`` advances.
        self._now = 0.0
        self._round_at = 0.0
        self._without_lease_s = 0.0
        self._disk = DiskProbe(directory, files, lambda: self._now)
        self._silence = PeerSilence(transport)
        self._reports = PeerReports(transport, self._make_report, lambda: self._now)
        #: The nodes whose replicas have kept this one waiting since the last round.
        self._late_peers: set[str] = set()
        self._broken_links = BrokenLinks()
        self._probation = Probation()
        #: Why the node has withdrawn, if it has, and since when.
        self._withdrawal: tuple[Impairment, str] | None = None
        self._withdrawn_at = -math.inf
        #: The nodes that the master's last decision named, and the time of that decision.
        self._cut_from: tuple[str, ...] = ()
        self._decided_at = -math.inf
        self.verdict = HEALTHY
        transport.register(COMPLAINT_ACTION, Complaint, self._on_complaint)
        transport.register(DECISION_ACTION, LinkDecision, self._on_decision)

    async def run(self, tasks: TaskSupervisor) -> None:
        """Probe the disk and update the verdict until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._disk.run, tasks)
            await tasks.run_every(Task.ISOLATION_WATCH, limits.ISOLATION_WATCH_S, self._check)

    @property
    def is_cut_off(self) -> bool:
        """True if the node cannot expect a newer state: it is outside the cluster, or no master can be elected.

        During an election a majority answers, and statements go on waiting for the new master.
        """
        if self.verdict.is_outside:
            return True
        if self._without_lease_s < limits.NO_MASTER_PATIENCE_S or self._state().master_id is not None:
            return False
        return not self._is_quorum({self._me.id, *self._list_reachable_peers()})

    @property
    def without_lease_s(self) -> float:
        """How long the node has run without a lease. The time for which it was paused or stalled does not count."""
        return self._without_lease_s

    @property
    def disk_problem(self) -> str | None:
        """Describes a disk that fails or is slow, even if the node stays in the cluster."""
        if self._disk.error is not None:
            return f"a write to {self._directory} failed: {self._disk.error}"
        if self._sync_s > SYNC_SLOW_S:
            return f"a write to {self._directory} takes longer than {SYNC_SLOW_S:g} s"
        return None

    def find_extra_patience_s(self, node_id: str) -> float:
        """Return how much longer than usual this primary should wait for a late replica before it fails that replica.

        There are two reasons to wait. One is a slow disk on either node: such a node leaves by itself, unless the
        cluster needs it. The other is a broken link: the master may choose this node to leave, and the replica must
        then still be in sync to take over. The call also makes both nodes probe their disks in the next round.
        """
        self._late_peers.add(node_id)
        if self.is_cut_off:
            return 0.0
        report = self._reports.list_recent().get(node_id)
        sync_s = max(self._disk.longest_recent_s, 0.0 if report is None else report.sync_s)
        for_disks_s = SYNCS_PER_REPLICA_WAIT_MAX * min(sync_s, SYNC_HUNG_S) if sync_s >= SYNC_SUSPECT_S else 0.0
        silent_s = self._silence.silent_s.get(node_id, 0.0)
        is_overdue = silent_s >= self._unreachable_after_s + LINK_RESOLUTION_S
        # The master has had its time and has made neither node leave, so waiting for the link is of no more use.
        do_both_stay = is_overdue and node_id in self.verdict.unreachable_ids
        return for_disks_s + (LINK_RESOLUTION_S if silent_s and not do_both_stay else 0.0)

    def record_joining(self) -> None:
        """Record that the node has found a master, which outdates what its peers have said about its membership."""
        if self._withdrawal is None:
            self._without_lease_s, self.verdict = 0.0, HEALTHY

    # --- measuring ---------------------------------------------------------------------------------------------------

    def _check(self) -> None:
        """Advance the monitor's own clock by one check, take the measurements that are due, and update the verdict."""
        self._now += limits.ISOLATION_WATCH_S
        state = self._state()
        # A node with the state of version 0 has never joined, and so had no lease to lose.
        has_lost_lease = state.version > 0 and not self._driver.has_lease
        self._without_lease_s = self._without_lease_s + limits.ISOLATION_WATCH_S if has_lost_lease else 0.0
        if self._driver.saving_s:
            self._disk.probe_soon()
        if has_lost_lease:
            # While the node still knows a master, it only measures the silence and closes no connection.
            limit_s = SILENT_PEER_S if state.master_id is None else math.inf
            self._silence.ping(self._transport.connected_peers, self._now, disconnect_after_s=limit_s)
        if self._now - self._round_at >= HEALTH_ROUND_S:
            self._round_at = self._now
            if not has_lost_lease:
                self._watch_links(state)
            self._ask_peers_if_in_doubt()
        self._update_verdict()
        if self._sync_s >= SYNC_DELAYING_S and self._driver.has_lease:
            # This restarts the timeouts of the requests that the slow disk holds up.
            self._transport.report_delay()

    def _watch_links(self, state: ClusterState) -> None:
        """As a follower, ping the other followers and complain of the silent ones. As the master, decide on that."""
        is_master = state.master_id == self._me.id
        followers = [] if is_master else [n for n in state.nodes if n not in (self._me.id, state.master_id)]
        self._silence.ping(followers, self._now, disconnect_after_s=self._unreachable_after_s + LINK_RESOLUTION_S)
        if is_master:
            for node_id, decision in self._broken_links.decide(state, self._now, self._is_responsive).items():
                self._transport.notify(node_id, DECISION_ACTION, decision)
        silent = tuple(n for n, silent_s in self._silence.silent_s.items() if silent_s >= self._unreachable_after_s)
        if silent and state.master_id and self._transport.message_version(state.master_id) >= Capability.HEALTH_REPORTS:
            self._transport.notify(state.master_id, COMPLAINT_ACTION, Complaint(silent))

    def _is_responsive(self, node_id: str) -> bool:
        return self._driver.has_answered(node_id, within_s=self._check_period_s)

    def _ask_peers_if_in_doubt(self) -> None:
        """Ask all peers for reports if this node has a problem, and otherwise only those whose replicas are late."""
        late_peers, self._late_peers = self._late_peers, set()
        is_slow = self._sync_s >= SYNC_SUSPECT_S
        if is_slow or late_peers or self.verdict.impairment is Impairment.BAD_DISK:
            self._disk.probe_soon()
        is_in_doubt = is_slow or self._withdrawal is not None or self._without_lease_s >= limits.NO_MASTER_PATIENCE_S
        query = HealthQuery(self._me, (self._me.id, *self._cut_from), wants_probe=is_slow or bool(late_peers))
        self._reports.ask(self._transport.connected_peers if is_in_doubt else sorted(late_peers), query)

    @property
    def _sync_s(self) -> float:
        """The present duration of a sync, from the probe or from the running write of the cluster state."""
        return max(self._disk.latest_s, self._driver.saving_s / SYNCS_PER_WRITE_MAX)

    def _list_reachable_peers(self) -> set[str]:
        return set(filter(self._transport.is_reachable, self._transport.peers))

    # --- messages ----------------------------------------------------------------------------------------------------

    def _make_report(self, query: HealthQuery) -> HealthReport:
        # The address of a node that has left is forgotten, and is needed for the answer.
        if not self._transport.is_reachable(query.sender.id):
            self._learn(query.sender)
        if query.wants_probe:
            self._disk.probe_soon()
        return HealthReport(
            machine_id=get_machine_id(self._me),
            is_data=self._me.is_data,
            sync_s=self._disk.longest_recent_s,
            has_withdrawn=self._withdrawal is not None,
            members=frozenset(self._state().nodes.keys() & query.node_ids) if self._driver.has_lease else None,
        )

    def _on_complaint(self, source: str, complaint: Complaint) -> None:
        if self._state().master_id == self._me.id:
            self._broken_links.record(source, complaint, self._now)

    def _on_decision(self, source: str, decision: LinkDecision) -> None:
        if source == self._state().master_id:
            self._cut_from, self._decided_at = decision.node_ids, self._now
            if decision.must_leave:
                self._withdraw(Impairment.BROKEN_LINK, self._describe_links())
            self._update_verdict()

    def _describe_links(self) -> str:
        nodes = self._state().nodes
        return "it has no connection with " + ", ".join(nodes[n].name if n in nodes else n for n in self._cut_from)

    # --- judging -----------------------------------------------------------------------------------------------------

    def _update_verdict(self) -> None:
        reports = self._reports.list_recent()
        if self._withdrawal is not None:
            self._consider_returning(reports)
        elif (problem := self.disk_problem) is not None and self._is_disk_unfit(reports):
            self._withdraw(Impairment.BAD_DISK, problem)
        before, self.verdict = self.verdict, self._form_verdict(reports)
        if self.verdict.impairment not in (None, before.impairment):
            logger.warning("%s", self.verdict.problem)
        if self.verdict != before or self.is_cut_off:
            self._on_change()

    def _form_verdict(self, reports: Mapping[str, HealthReport]) -> NodeHealth:
        """Return the gravest finding. ``is_outdated`` says that the cluster is known to go on without this node."""
        if self._withdrawal is not None:
            impairment, detail = self._withdrawal
            do_others_go_on = impairment is Impairment.BROKEN_LINK or not self._is_vote_needed(reports)
            return NodeHealth(impairment, detail, is_outdated=do_others_go_on)
        if self._without_lease_s >= LEASE_LAPSE_S:
            is_left_out = self._is_no_member(self._me.id, reports)
            return NodeHealth(Impairment.LEFT_OUT if is_left_out else Impairment.NO_LEASE, is_outdated=is_left_out)
        if self._now - self._decided_at <= LINK_MESSAGE_VALID_S:
            return NodeHealth(Impairment.PARTIAL_REACH, self._describe_links(), unreachable_ids=self._cut_from)
        self._cut_from = ()
        return HEALTHY

    def _withdraw(self, impairment: Impairment, detail: str) -> None:
        self._withdrawal, self._withdrawn_at = (impairment, detail), self._now
        self._probation.begin(self._now)

    def _consider_returning(self, reports: Mapping[str, HealthReport]) -> None:
        """End the withdrawal once the probation is over, or at once if the others have no master without this node."""
        # The broken links are no fault any more once each lost peer answers again or has left the cluster.
        is_linked = all(self._reports.is_in_contact(n) or self._is_no_member(n, reports) for n in self._cut_from)
        # A disk that is only just within the limit would soon exceed it again.
        if not is_linked or self._is_disk_unfit(reports, share_of_limit=0.5):
            self._probation.record_fault(self._now)
        is_needed = (
            self._are_peers_masterless(reports) and self._is_vote_needed(reports) and not self._is_disk_unfit(reports)
        )
        if is_needed or self._probation.is_over(self._now):
            self._withdrawal = None

    def _are_peers_masterless(self, reports: Mapping[str, HealthReport]) -> bool:
        """Return True if the peers, if there are any, have answered since the withdrawal, and none has a lease."""
        if self._now - self._withdrawn_at <= HEALTH_REPORT_VALID_S:
            return False
        peers = self._transport.connected_peers
        has_heard = not peers or any(map(self._reports.is_in_contact, peers))
        # A peer reports members only while it has a lease.
        return has_heard and all(report.members is None for report in reports.values())

    def _is_disk_unfit(self, reports: Mapping[str, HealthReport], *, share_of_limit: float = 1.0) -> bool:
        """Return True if the disk fails or hangs, or is slow while the cluster can do without this node."""
        if self._disk.error is not None or self._sync_s > SYNC_HUNG_S:
            return True
        if self._sync_s <= share_of_limit * find_sync_limit_s(self._me, reports.values()):
            return False
        return not self._is_vote_needed(reports) and self._me.id not in find_nodes_with_only_copies(self._state())

    def _is_vote_needed(self, reports: Mapping[str, HealthReport]) -> bool:
        """Return True if the reachable nodes that have not withdrawn cannot elect a master without this one."""
        willing = {n for n in self._list_reachable_peers() if n not in reports or not reports[n].has_withdrawn}
        return not self._is_quorum(willing) and not self._is_no_member(self._me.id, reports)

    @staticmethod
    def _is_no_member(node_id: str, reports: Mapping[str, HealthReport]) -> bool:
        """Return True if a peer with a lease says that the node, which was queried, is not in the cluster."""
        return any(report.members is not None and node_id not in report.members for report in reports.values())
