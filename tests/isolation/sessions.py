"""Sends the steps of a schedule to a database without blocking, and asks the database which sessions wait."""

import contextlib
import itertools
import socket
import time
from concurrent.futures import ThreadPoolExecutor, wait

import psycopg

from tests.isolation.schedules import CANCEL, DISCONNECT, PLAIN_WRITER, Failure

#: A statement that neither ends nor waits for a lock within this time hangs.
HANG_S = 60
#: The pause between two questions about locks.
POLL_S = 0.005
#: More than the sessions of any schedule.
_THREADS = 8
_COUNTED_COMMANDS = ("INSERT", "UPDATE", "DELETE", "MERGE", "COPY")


class Postgres:
    """The reference. It never looks for deadlocks, because its victim would depend on the time between the steps."""

    BLOCKERS = "SELECT pid, pg_blocking_pids(pid) FROM pg_locks WHERE NOT granted"
    HOLDERS = "SELECT pid FROM pg_stat_activity"

    def __init__(self, dsn):
        self._dsn = dsn

    def connect(self, _session):
        options = "-c search_path=isolation -c deadlock_timeout=1h -c synchronous_commit=off -c jit=off"
        return psycopg.connect(self._dsn, autocommit=True, options=options, cursor_factory=psycopg.RawCursor)

    def spell_setup(self, statement, _clauses):
        return statement

    def spell_step(self, step):
        return step.postgres_text or step.text


class Cratepy:
    """A cluster, whose nodes each serve some of the sessions."""

    BLOCKERS = "SELECT pid, blocked_by FROM sys.locks WHERE NOT granted"
    HOLDERS = "SELECT pid FROM sys.locks UNION ALL SELECT pid FROM sys.transactions"

    def __init__(self, dsns):
        self._dsns = dsns

    def connect(self, session):
        options = "-c search_path=isolation -c profile=postgres"
        if session == PLAIN_WRITER:
            options += " -c transactions=off"
        dsn = self._dsns[ord(session[0]) % len(self._dsns)]
        return psycopg.connect(dsn, autocommit=True, options=options, cursor_factory=psycopg.RawCursor)

    def spell_setup(self, statement, clauses):
        return f"{statement} {clauses}"

    def spell_step(self, step):
        return step.text


class Sessions:
    """The connections of one play of a schedule. As a context manager, it creates the tables and drops them."""

    def __init__(self, database, setup):
        self._database = database
        self._setup = setup
        self._pool = ThreadPoolExecutor(_THREADS)
        self._observer = database.connect("observer")
        self.connections = {}
        self._names = {}
        #: The future outcome of each session's latest step.
        self.futures = {}

    def __enter__(self):
        self._observer.execute("DROP SCHEMA IF EXISTS isolation CASCADE")
        self._observer.execute("CREATE SCHEMA isolation")
        for statement, clauses in self._setup:
            self._observer.execute(self._database.spell_setup(statement, clauses))
        return self

    def __exit__(self, *_):
        for session in self.connections:
            self._cut_off(session)
        self._pool.shutdown()
        for connection in self.connections.values():
            connection.close()
        with self._observer:
            self._wait_until_gone(self._names)
            self._observer.execute("DROP SCHEMA isolation CASCADE")

    def send(self, step):
        """Start a step. Its outcome arrives in ``futures``, unless it cancels another or disconnects."""
        session = step.session
        if step.text == CANCEL:
            self.connections[session].cancel()
        elif step.text == DISCONNECT:
            pid = self.connections[session].info.backend_pid
            self._cut_off(session)
            self.connections.pop(session).close()
            self._wait_until_gone({pid})
        else:
            if session not in self.connections:
                self.connections[session] = self._database.connect(session)
                self._names[self.connections[session].info.backend_pid] = session
            text = self._database.spell_step(step)
            self.futures[session] = self._pool.submit(_run, self.connections[session], text, step)

    def list_blockers(self):
        """Return the sessions that wait for a lock, each with those that it waits for."""
        rows = self._observer.execute(self._database.BLOCKERS).fetchall()
        waits = {self._names.get(pid): {self._names.get(holder) for holder in holders} for pid, holders in rows}
        return {session: holders - {session, None} for session, holders in waits.items() if holders - {session, None}}

    def _cut_off(self, session):
        connection = self.connections[session]
        for _ in poll("a statement cannot be cancelled"):
            if self.futures[session].done():
                break
            connection.cancel()
            wait([self.futures[session]], 10 * POLL_S)
        with (
            contextlib.suppress(OSError, psycopg.OperationalError),
            socket.fromfd(connection.fileno(), socket.AF_INET, socket.SOCK_STREAM) as duplicate,
        ):
            duplicate.shutdown(socket.SHUT_RDWR)

    def _wait_until_gone(self, pids):
        for _ in poll("a closed session keeps its locks"):
            if not any(pid in pids for (pid,) in self._observer.execute(self._database.HOLDERS)):
                return
            time.sleep(POLL_S)


def poll(problem):
    """Yield the elapsed seconds for each round of a loop, and raise TimeoutError if the loop does not end."""
    started = time.monotonic()
    yield from itertools.takewhile(lambda elapsed: elapsed < HANG_S, iter(lambda: time.monotonic() - started, None))
    raise TimeoutError(problem)


def _run(connection, text, step):
    cursor = connection.cursor()
    try:
        if text.startswith("COPY"):
            with cursor.copy(text) as copy:
                for item in step.items:
                    copy.write_row(item)
        elif len(step.items) > 1:
            cursor.executemany(text, step.items, returning=True)
        else:
            cursor.execute(text, *step.items, prepare=bool(step.items))
    except psycopg.Error as error:
        return Failure(error.sqlstate or "lost", str(error).partition("\n")[0])
    outcomes = [_read_outcome(cursor)]
    while cursor.nextset():
        outcomes.append(_read_outcome(cursor))
    if step.postgres_text:
        return "done"
    return outcomes if len(outcomes) > 1 else outcomes[0]


def _read_outcome(cursor):
    if cursor.description:
        return sorted(cursor.fetchall(), key=repr)
    command = cursor.statusmessage.split()[0]
    if command in _COUNTED_COMMANDS:
        return cursor.rowcount
    return command if command in ("COMMIT", "ROLLBACK") else "done"
