"""Plays on cratepy what PostgreSQL has played, reports the first difference, and shrinks its schedule."""

import time
from concurrent.futures import wait
from dataclasses import dataclass, replace

from cratepy.shards.transactions.deadlocks import DEADLOCK_CHECK_S
from tests.isolation.reference import record
from tests.isolation.schedules import CANCEL, DEADLOCK, DISCONNECT, Entry, Failure, Schedule, Step
from tests.isolation.sessions import POLL_S, Sessions, poll

#: A statement that should end may be seen waiting for this long, since other nodes learn of a release a moment later,
#: and a deadlock is found after a second. This is only ever waited out for a difference.
NEEDLESS_WAIT_S = 8 * DEADLOCK_CHECK_S
#: A statement that should end gets this long before the cluster is asked whether it waits.
_QUIET_S = 0.2
#: Shrinking stops after this time.
SHRINKING_S = 120


@dataclass(frozen=True)
class Difference:
    schedule: Schedule
    entries: list[Entry]
    #: The entry that differs, the number of the last step that was sent, and what cratepy did.
    entry: Entry
    last_number: int
    found: str

    def __str__(self):
        last = max(self.last_number, self.entry.ended_at)
        lines = [f"    {statement} {clauses}" for statement, clauses in self.schedule.setup]
        lines += map(str, self.entries[: last + 1])
        lines.append(f"That is PostgreSQL. In cratepy, after step {self.last_number}, step {self.entry.number} ")
        return "\n".join(lines) + self.found


class _Differs(Exception):
    def __init__(self, entry, found):
        self.entry = entry
        self.found = found


def compare(postgres, cratepy, schedule):
    """Return PostgreSQL's entries, and the first difference or None."""
    entries = record(postgres, schedule)
    with Sessions(cratepy, schedule.setup) as sessions:
        running = []
        for entry in entries:
            try:
                _play_step(sessions, entry, running)
            except _Differs as differs:
                return entries, Difference(schedule, entries, differs.entry, entry.number, differs.found)
            except TimeoutError as error:
                return entries, Difference(schedule, entries, entry, entry.number, f"shows that {error}")
    return entries, None


def _play_step(sessions, newest, running):
    """Send a step, and check all statements that were running, which ``running`` lists before and afterwards."""
    if newest.outcome == DEADLOCK:
        time.sleep(1.1 * DEADLOCK_CHECK_S)  # The earlier waiters pass their check, so that this one is the victim.
    sessions.send(newest.step)
    if newest.step.text not in (CANCEL, DISCONNECT):
        running.append(newest)
    for entry in reversed(running.copy()):
        if entry.ended_at == newest.number:
            _expect_end(sessions, entry)
            running.remove(entry)
    for entry in running:
        _expect_wait(sessions, entry)


def _expect_end(sessions, entry):
    session = entry.step.session
    future = sessions.futures[session]
    for elapsed_s in poll("a statement hangs"):
        if wait([future], _QUIET_S).done:
            break
        if blockers := sessions.list_blockers().get(session):
            if entry.is_unordered_failure and not entry.has_waited:
                # It has met a locked row before the invalid one. Any error has the same effect on its block.
                sessions.send(Step(session, CANCEL))
                if future.result() == Failure("57014"):
                    return
            elif elapsed_s > NEEDLESS_WAIT_S:
                raise _Differs(entry, f"waits for {', '.join(sorted(blockers))}")
    found = future.result()
    if found != entry.outcome and not _is_other_legal_failure(entry, found):
        raise _Differs(entry, f"gives {found!r}")


def _expect_wait(sessions, entry):
    future = sessions.futures[entry.step.session]
    for _ in poll("a statement neither ends nor is listed as waiting"):
        if wait([future], 2 * POLL_S).done:
            if _is_other_legal_failure(entry, future.result()):
                return
            raise _Differs(entry, f"does not wait, and gives {future.result()!r}")
        if entry.step.session in sessions.list_blockers():
            return


def _is_other_legal_failure(entry, found):
    return entry.is_unordered_failure and isinstance(found, Failure) and found.is_about_a_row


def shrink(postgres, cratepy, difference):
    """Return a difference at the same step, with as few of the other steps as the time allows."""
    deadline = time.monotonic() + SHRINKING_S
    culprit, last = difference.entry.step, max(difference.last_number, difference.entry.ended_at)
    steps = [entry.step for entry in difference.entries[: last + 1] if entry.step in difference.schedule.steps]

    def try_without(removed):
        nonlocal difference, steps
        kept = [step for step in steps if step is culprit or step not in removed]
        if len(kept) < len(steps) and time.monotonic() < deadline:
            _, found = compare(postgres, cratepy, replace(difference.schedule, steps=tuple(kept)))
            if found is not None and found.entry.step.text == culprit.text:
                difference, steps = found, kept

    for session in sorted({step.session for step in steps}):
        try_without([step for step in steps if step.session == session])
    for size in (8, 3, 1):
        for end in range(len(steps), 0, -size):
            try_without(steps[max(end - size, 0) : end])
    return difference
