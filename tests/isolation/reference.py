"""Plays a schedule on PostgreSQL, and removes the steps whose outcome depends on timing or on the order of rows.

What remains has one legal outcome, apart from the errors of unordered statements (`Entry.is_unordered_failure`):

- The second statement that waits for the same thing is cancelled, because the two would race when they are woken.
- Nothing touches what a waiting unordered statement may or may not have locked already.
- A deadlock is closed by a new statement, which becomes the victim, and all its members lock in a fixed order.
"""

from concurrent.futures import wait

from psycopg.pq import TransactionStatus

from tests.isolation.schedules import CANCEL, DEADLOCK, DISCONNECT, Entry, Step
from tests.isolation.sessions import POLL_S, Sessions, poll


class _Ambiguous(Exception):
    def __init__(self, step):
        self.step = step


def record(postgres, schedule):
    """Return the entries of the steps that remain, followed by those that disconnect all sessions and audit."""
    steps = list(schedule.steps)
    while True:
        try:
            entries = _play(postgres, schedule.setup, steps, schedule.audit)
            if schedule.reversed_setup:
                _check_same(entries, _play(postgres, schedule.reversed_setup, steps, schedule.audit), steps)
            return entries
        except _Ambiguous as ambiguous:
            steps.remove(ambiguous.step)


def _play(postgres, setup, steps, audit):
    with Sessions(postgres, setup) as sessions:
        return _Recorder(sessions).play(steps, audit)


def _check_same(entries, others, steps):
    """Blame the first step that differs, or the last one that may have written different rows with the same count."""
    suspect = None
    for entry, other in zip(entries, others, strict=False):
        if entry.step in steps and entry.step.locks:
            suspect = entry.step
        if (entry.step.text, entry.ended_at, entry.outcome) != (other.step.text, other.ended_at, other.outcome):
            raise _Ambiguous(suspect)


class _Recorder:
    def __init__(self, sessions):
        self._sessions = sessions
        self._entries = []
        #: The entry of each session that waits.
        self._waiting = {}

    def play(self, steps, audit):
        pending = list(steps)
        while step := next(filter(self._is_due, pending), None):
            pending.remove(step)
            if self._can_send(step):
                self._send(step)
        while self._sessions.connections:
            self._send(Step(min(self._sessions.connections.keys() - self._waiting), DISCONNECT))
        for query in audit:
            self._send(Step("z", query))
        return self._entries

    def _is_due(self, step):
        return step.session not in self._waiting or step.text == CANCEL

    def _can_send(self, step):
        if step.text == CANCEL:
            return list(self._waiting) == [step.session] and not self._waiting[step.session].step.is_unordered
        unordered = [entry.step for entry in self._waiting.values() if entry.step.is_unordered]
        if step.text != "COMMIT" and any(other.locks & step.locks for other in unordered):
            return False
        return self._is_worth_sending(step)

    def _is_worth_sending(self, step):
        """Return False for steps that would do nothing, such as all but the first statement in a failed block."""
        connection = self._sessions.connections.get(step.session)
        status = TransactionStatus.IDLE if connection is None else connection.info.transaction_status
        if step.text == DISCONNECT:
            return connection is not None
        if step.text.startswith(("COMMIT", "ROLLBACK", "SAVEPOINT", "RELEASE")):
            return status != TransactionStatus.IDLE
        if step.text == "BEGIN":
            return status == TransactionStatus.IDLE
        if status == TransactionStatus.INERROR:
            return getattr(self._sessions.futures[step.session].result(), "sqlstate", None) != "25P02"
        return True

    def _send(self, step):
        entry = Entry(step, len(self._entries))
        self._entries.append(entry)
        self._sessions.send(step)
        if step.text in (CANCEL, DISCONNECT):
            entry.ended_at, entry.outcome = entry.number, "done"
        else:
            self._waiting[step.session] = entry
        if step.text == CANCEL:
            wait([self._sessions.futures[step.session]])
        if cycle := _list_deadlocked(self._settle()):
            self._end_deadlock(entry, [self._waiting[session] for session in cycle])
        others = [other.step for other in self._waiting.values() if other is not entry]
        if entry.has_waited and any(other.locks & step.locks for other in others):
            if step.is_unordered:
                raise _Ambiguous(step)
            self._send(Step(step.session, CANCEL))

    def _settle(self):
        """Wait until each statement has ended or waits for a lock, and return the blockers of those that wait."""
        futures, previous, ended = self._sessions.futures, None, []
        for _ in poll("PostgreSQL hangs"):
            wait([futures[session] for session in self._waiting], POLL_S)
            ended += [self._waiting.pop(session) for session in list(self._waiting) if futures[session].done()]
            blockers = self._sessions.list_blockers() if self._waiting else {}
            # PostgreSQL reads the blockers of one session after another, so only a repeated answer is a real state.
            if not self._waiting or (blockers.keys() == self._waiting.keys() and blockers == previous):
                break
            previous = blockers
        for entry in ended:
            entry.ended_at, entry.outcome = len(self._entries) - 1, futures[entry.step.session].result()
        for entry in ended:
            if entry.has_waited and entry.is_unordered_failure:
                # It may also fail without waiting, which must make no difference to the other steps.
                has_company = self._waiting or any(other.has_waited for other in ended if other is not entry)
                meanwhile = [later.step for later in self._entries[entry.number + 1 :]]
                if has_company or any(step.locks and step.text != "COMMIT" for step in meanwhile):
                    raise _Ambiguous(entry.step)
        return blockers

    def _end_deadlock(self, newest, members):
        if newest not in members or any(member.step.is_unordered for member in members):
            raise _Ambiguous(max(members, key=lambda member: member.number).step)
        self._sessions.send(Step(newest.step.session, CANCEL))
        wait([self._sessions.futures[newest.step.session]])
        if _list_deadlocked(self._settle()):
            raise _Ambiguous(newest.step)
        newest.outcome = DEADLOCK


def _list_deadlocked(blockers):
    """Return the sessions that wait for themselves through others."""

    def reaches_itself(start):
        reached = set(blockers[start])
        for _ in blockers:
            reached = reached.union(*(blockers.get(session, ()) for session in reached))
        return start in reached

    return [session for session in blockers if reaches_itself(session)]
