"""An application whose workers compete for the jobs of a queue, the last items of a shelf, and unique names.

Each round offers less than the workers want, and they all ask at once. No write is repeated: one that fails has an
unknown outcome, for which the judges in ``invariants`` allow.
"""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import psycopg

from harness.processes import polls
from tests.soak.invariants import (
    DOCKS,
    OLD_IDS,
    SEARCH,
    SHELF_ITEMS,
    Attempt,
    History,
    Kind,
    Outcome,
    list_at_dock,
)
from tests.soak.pool import try_with_connection
from tests.soak.site import WAIT_S

WORKERS = SHELF_ITEMS + 1
#: A worker that gets a job asks for another, so that the queue shrinks again after an outage.
_CLAIMS_MAX = 3
_OLD_ROWS = f"FROM generate_series({OLD_IDS[0]}, {OLD_IDS[-1]}) g"
TABLES = (
    "CREATE TABLE app.jobs (id BIGINT PRIMARY KEY, state TEXT, claim TEXT, "
    "note TEXT INDEX USING FULLTEXT WITH (analyzer = 'english')) CLUSTERED INTO 3 SHARDS",
    "CREATE TABLE app.shelves (id BIGINT PRIMARY KEY, amount INT, sales TEXT) CLUSTERED INTO 2 SHARDS",
    # It names no number of shards, so its unique index shrinks it to one while the workers write.
    "CREATE TABLE app.members (id TEXT PRIMARY KEY, name TEXT)",
    f"INSERT INTO app.jobs SELECT g, 'taken', 'old' || g, 'Women\u2019s parcels for dock' || (g % {DOCKS}) {_OLD_ROWS}",
    f"INSERT INTO app.members SELECT 'old' || g, 'name' || g {_OLD_ROWS}",
    "REFRESH TABLE app.jobs, app.members",
)
MIGRATION = (
    "CREATE INDEX jobs_by_state ON app.jobs (state, id)",
    "CREATE INDEX jobs_by_claim ON app.jobs (claim)",
    "CREATE UNIQUE INDEX members_by_name ON app.members (lower(name))",
)
#: It counts the old jobs, whose index the previous release has written.
OLD_JOBS_SEARCH = "SELECT count(*) FROM app.jobs WHERE MATCH(note, 'women')"
_CLAIM = (
    "UPDATE jobs SET state = 'taken', claim = %s "
    "WHERE state = 'new' AND id = (SELECT id FROM jobs WHERE state = 'new' ORDER BY id LIMIT 1) RETURNING id"
)
_SALE = (
    "UPDATE shelves SET amount = amount - 1, sales = sales || ' ' || %s::text "
    "WHERE amount > 0 AND id = (SELECT min(id) FROM shelves WHERE id >= %s)"
)


class Warehouse:
    """The workers. Each takes one of the connection strings, in turn."""

    def __init__(self, dsns):
        self.history = History()
        #: Until this is set, names have no unique index, so the workers ask for different ones.
        self.is_migrated = False
        self._dsns = dsns
        self._round = OLD_IDS[-1]

    def work(self):
        """Play one round."""
        self._round += 1
        began_at = time.time()
        if not self._run(self._deliver, self._round % WORKERS):
            return
        steps = (self._claim_jobs, self._sell_item, self._register_name, self._find_old_jobs)
        with ThreadPoolExecutor(WORKERS) as threads:
            successes = [list(threads.map(partial(self._run, step), range(WORKERS))) for step in steps]
        if all(map(all, successes)):
            self.history.progress = began_at

    def wait_until(self, moment):
        """Wait until a round that began after this time has had no error."""
        if not any(self.history.progress > moment for _ in polls(WAIT_S, interval_s=0.1)):
            raise TimeoutError("The warehouse completes no round.")

    def _run(self, step, worker):
        return try_with_connection(self._dsns[worker % len(self._dsns)], partial(step, worker=worker))

    def _deliver(self, connection, *, worker):
        sent_at, note = time.time(), f"Parcels for dock{self._round % DOCKS}"
        connection.execute("INSERT INTO jobs VALUES (%s, 'new', NULL, %s)", [self._round, note])
        connection.execute("INSERT INTO shelves VALUES (%s, %s, '')", [self._round, SHELF_ITEMS])
        self._record(Kind.DELIVERY, self._round, f"{self._round}/{worker}", Outcome.DONE, sent_at)

    def _claim_jobs(self, connection, *, worker):
        for number in range(_CLAIMS_MAX):
            sent_at, token = time.time(), f"{self._round}/{worker}/{number}"
            claimed = connection.execute(_CLAIM, [token]).fetchone()
            if not claimed:
                self._record(Kind.CLAIM, None, token, Outcome.MISSED, sent_at)
                return
            self._record(Kind.CLAIM, claimed[0], token, Outcome.DONE, sent_at)

    def _sell_item(self, connection, *, worker):
        sent_at, token = time.time(), f"{self._round}/{worker}"
        is_sold = connection.execute(_SALE, [token, self._round]).rowcount > 0
        self._record(Kind.SALE, self._round, token, Outcome.DONE if is_sold else Outcome.REFUSED, sent_at)

    def _register_name(self, connection, *, worker):
        sent_at, token = time.time(), f"{self._round}/{worker}"
        if not self.is_migrated:
            name = f"name{token}"
        elif worker == self._round % WORKERS:
            name = f"Name{OLD_IDS[self._round % len(OLD_IDS)]}"
        else:
            name = f"{('name', 'NAME')[worker % 2]}{self._round}"
        try:
            connection.execute("INSERT INTO members VALUES (%s, %s)", [token, name])
        except psycopg.errors.UniqueViolation:
            self._record(Kind.REGISTRATION, name.lower(), token, Outcome.REFUSED, sent_at)
        else:
            self._record(Kind.REGISTRATION, name.lower(), token, Outcome.DONE, sent_at)

    def _find_old_jobs(self, connection, *, worker):
        """Search the jobs that never change, so that the answer is known."""
        dock = (self._round * WORKERS + worker) % DOCKS
        rows = connection.execute(SEARCH.format(dock=dock)).fetchall()
        found = sorted(job for (job,) in rows if job in OLD_IDS)
        assert found == list_at_dock(OLD_IDS, dock), f"A worker's search for dock{dock} finds the old jobs {found}."

    def _record(self, kind, subject, token, outcome, sent_at):
        self.history.attempts.append(Attempt(kind, subject, token, outcome, sent_at, time.time()))
