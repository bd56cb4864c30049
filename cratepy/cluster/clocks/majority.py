"""Concludes the time of the cluster from the clocks of its machines. All functions are pure.

The *witnesses* are the voting machines. With fewer than three of those, all machines are witnesses, because a cluster
of two has a single voter. If three witnesses show 12:00, 12:01 and next year, a majority has reached 12:01.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from cratepy.cluster.coordination.clock_reports import ClockReport, Verdict, WrongClock
from cratepy.model.cluster.machines import get_machine_id, get_machine_name
from cratepy.model.cluster.state import ClusterState
from cratepy.support.stored_times import CLOCK_TOLERANCE_MS

#: The wrong clocks that a verdict names. It travels with every check, so it has to stay small.
WRONG_CLOCKS_NAMED_MAX: Final = 10


def judge_clocks(
    state: ClusterState, reports: Mapping[str, ClockReport | None], earlier: Verdict | None
) -> Verdict | None:
    """Return the verdict on the current reports by node id, or None if too few machines have been heard.

    The report of a node of an earlier version is None. Such a node abstains, so that an upgrade stops no retention.
    ``earlier`` is the last verdict, advanced to the present.
    """
    machines = {node.id: get_machine_id(node) for node in state.nodes.values()}
    heard = {machines[node_id]: report for node_id, report in reports.items() if node_id in machines}
    # The first process speaks for its machine. Another one may be new, and then knows of no jump.
    heard.update({machine: reports[machine] for machine in heard if machine in reports})
    clocks = {machine: report for machine, report in heard.items() if report is not None}
    witnesses = {machines.get(voter, voter) for voter in state.coordination.committed_config}
    if len(witnesses) < 3:
        witnesses.update(machines.values())
    majority = len(witnesses) // 2 + 1
    votes = [report for machine, report in clocks.items() if machine in witnesses]
    if not votes or len(witnesses & heard.keys()) < majority:
        return None
    needed = min(majority, len(votes))
    expiry_ms = sorted(vote.wall_ms - vote.unproven_ms for vote in votes)[-needed]
    times = sorted(vote.wall_ms for vote in votes)
    if earlier is not None:
        # A machine that returns doubts the time for which it was off, but the cluster has seen that time pass.
        expiry_ms = max(expiry_ms, min(earlier.expiry_ms, times[-needed]))
    agreed_ms = _find_agreed_time(times, needed, earlier)
    wall_ms = times[-needed] if agreed_ms is None else agreed_ms

    wrong = []
    names = {get_machine_id(node): get_machine_name(node) for node in state.nodes.values()}
    for machine in sorted(clocks, key=names.__getitem__):
        # Without an agreement, any of the clocks may be the wrong one.
        others = (times[0], times[-1]) if agreed_ms is None else (agreed_ms,)
        ahead_ms = max((clocks[machine].wall_ms - other_ms for other_ms in others), key=abs)
        if abs(ahead_ms) > CLOCK_TOLERANCE_MS:
            wrong.append(WrongClock(names[machine], ahead_ms))
    return Verdict(
        expiry_ms=expiry_ms,
        wall_ms=wall_ms,
        is_agreed=agreed_ms is not None,
        is_alone=len(votes) == 1,
        wrong=tuple(wrong[:WRONG_CLOCKS_NAMED_MAX]),
    )


def _find_agreed_time(times: list[int], needed: int, earlier: Verdict | None) -> int | None:
    """Return the time on which enough of the ascending clocks agree. In a tie, one that has kept its course wins."""
    if len(times) < 2:
        return None
    middle_ms = times[-needed]
    if sum(abs(time_ms - middle_ms) <= CLOCK_TOLERANCE_MS for time_ms in times) >= needed:
        return middle_ms
    if earlier is None or not earlier.is_agreed:
        return None
    return next((time_ms for time_ms in times if abs(time_ms - earlier.wall_ms) <= CLOCK_TOLERANCE_MS), None)
