"""Concludes the time of the cluster from the clocks of its machines. All functions are pure.

The time of the cluster is the latest one that a majority of the voting machines has reached. If three clocks show
12:00, 12:01 and next year, that is 12:01. So a minority of wrong clocks can neither make data expire early, nor keep it
from expiring.

A machine may run several nodes, but has one vote. A clock's *proven* time leaves out its recent jumps (``jumps``). The
verdict has the time of the cluster, and the ``expiry_ms`` for deleting by age, which follows the proven times.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from cratepy.cluster.coordination.clock_reports import ClockReport, Verdict, WrongClock
from cratepy.model.cluster.machines import get_machine_id, get_machine_name
from cratepy.model.cluster.state import ClusterState
from cratepy.support.stored_times import CLOCK_TOLERANCE_MS

#: The wrong clocks that a verdict names. It travels with every check, so it has to stay small.
WRONG_CLOCKS_NAMED_MAX: Final = 10
#: It takes three clocks to outvote a wrong one. With fewer voting machines, the clocks of all machines count, because a
#: cluster of two has a single voter.
_VOTERS_MIN: Final = 3


def judge_clocks(
    state: ClusterState, reports: Mapping[str, ClockReport | None], earlier: Verdict | None
) -> Verdict | None:
    """Return the verdict on the current reports by node id, or None if too few machines have been heard.

    The report of a node of an earlier version is None. Such a node abstains, so that an upgrade stops no retention.
    ``earlier`` is the last verdict, advanced to the present.
    """
    machines = {node.id: get_machine_id(node) for node in state.nodes.values()}
    heard = _choose_machine_reports(reports, machines)
    clocks = {machine: report for machine, report in heard.items() if report is not None}
    # `committed_config` has the ids of the nodes that vote in elections. An absent one counts as a machine of its own.
    voters = {machines.get(node_id, node_id) for node_id in state.coordination.committed_config}
    if len(voters) < _VOTERS_MIN:
        voters.update(machines.values())
    majority = len(voters) // 2 + 1
    votes = [report for machine, report in clocks.items() if machine in voters]
    if not votes or len(voters & heard.keys()) < majority:
        return None

    # In ascending times, `quorum` clocks have reached the one at the index `-quorum`.
    quorum = min(majority, len(votes))
    times_ms = sorted(vote.wall_ms for vote in votes)
    reached_ms = times_ms[-quorum]
    proven_times_ms = sorted(vote.wall_ms - vote.unproven_ms for vote in votes)
    expiry_ms = proven_times_ms[-quorum]
    if earlier is not None:
        # A machine that returns doubts the time for which it was off, but the cluster has seen that time pass.
        seen_ms = min(earlier.expiry_ms, reached_ms)
        expiry_ms = max(expiry_ms, seen_ms)

    agreed_ms = _find_agreed_time(times_ms, quorum, earlier)
    # Without an agreement any clock may be the wrong one, so each is compared with the slowest and the fastest.
    references_ms = (times_ms[0], times_ms[-1]) if agreed_ms is None else (agreed_ms,)
    wrong = _list_wrong_clocks(state, clocks, references_ms)
    return Verdict(
        expiry_ms=expiry_ms,
        wall_ms=reached_ms if agreed_ms is None else agreed_ms,
        is_agreed=agreed_ms is not None,
        is_alone=len(votes) == 1,
        wrong=tuple(wrong[:WRONG_CLOCKS_NAMED_MAX]),
    )


def _choose_machine_reports(
    reports: Mapping[str, ClockReport | None], machines: Mapping[str, str]
) -> dict[str, ClockReport | None]:
    """Return one report for each machine that has sent any. ``machines`` has the machine of each node."""
    heard = {machines[node_id]: report for node_id, report in reports.items() if node_id in machines}
    # A machine has the id of its first process, whose report is preferred. Another one may be new, and then knows of no
    # jump of the clock.
    for machine in heard:
        if machine in reports:
            heard[machine] = reports[machine]
    return heard


def _find_agreed_time(times_ms: Sequence[int], quorum: int, earlier: Verdict | None) -> int | None:
    """Return the time on which a quorum of the ascending clocks agrees, or None. A single clock is no agreement.

    Without such a quorum, a clock wins that continues the last agreed time. If two clocks showed 12:00 a minute ago,
    and now show 12:01 and 15:00, the result is 12:01.
    """
    if len(times_ms) < 2:
        return None
    reached_ms = times_ms[-quorum]
    agreeing = [time_ms for time_ms in times_ms if abs(time_ms - reached_ms) <= CLOCK_TOLERANCE_MS]
    if len(agreeing) >= quorum:
        return reached_ms
    if earlier is None or not earlier.is_agreed:
        return None
    for time_ms in times_ms:
        if abs(time_ms - earlier.wall_ms) <= CLOCK_TOLERANCE_MS:
            return time_ms
    return None


def _list_wrong_clocks(
    state: ClusterState, clocks: Mapping[str, ClockReport], references_ms: Sequence[int]
) -> list[WrongClock]:
    """Return the machines whose clocks are too far from any of the reference times, in the order of their names."""
    names = {get_machine_id(node): get_machine_name(node) for node in state.nodes.values()}
    wrong = []
    for machine in sorted(clocks, key=names.__getitem__):
        offsets_ms = [clocks[machine].wall_ms - reference_ms for reference_ms in references_ms]
        ahead_ms = max(offsets_ms, key=abs)
        if abs(ahead_ms) > CLOCK_TOLERANCE_MS:
            wrong.append(WrongClock(names[machine], ahead_ms))
    return wrong
