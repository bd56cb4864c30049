"""Updates all rows of a large table of the bank, with and without a transaction, and checks a join after each."""

import itertools
import threading
import time
from collections import Counter
from functools import partial

from tests.soak.books import Booking, Kind
from tests.soak.pool import try_with_connection

#: With this many rows, each of three nodes finds enough to write them itself (docs/reference/slow-queries.md).
DEPOSITS = 120_000
_DEPOSITS_PER_CUSTOMER = 2
_REGIONS = 7
#: The two tables are clustered by different keys, so the join moves rows between the nodes.
_JOIN = (
    "SELECT c.region, d.{column} - {expected}, count(*), sum(d.id) "
    "FROM deposits d JOIN customers c ON c.id = d.customer GROUP BY 1, 2 ORDER BY 1, 2"
)
_BOOKED_DAYS = "(SELECT count(*) FROM bookings WHERE kind = 'interest')"


def list_statements(count):
    """Return the statements that create and fill the tables."""
    return (
        "CREATE TABLE app.customers (id BIGINT PRIMARY KEY, region INT) CLUSTERED INTO 2 SHARDS",
        "CREATE TABLE app.deposits (id BIGINT PRIMARY KEY, "
        "customer BIGINT CONSTRAINT deposit_customer REFERENCES app.customers NOT ENFORCED, "
        "tariff BIGINT, days BIGINT) CLUSTERED INTO 3 SHARDS",
        f"INSERT INTO app.customers SELECT g, g % {_REGIONS} "
        f"FROM generate_series(0, {(count - 1) // _DEPOSITS_PER_CUSTOMER}) g",
        f"INSERT INTO app.deposits SELECT g, g / {_DEPOSITS_PER_CUSTOMER}, 0, 0 FROM generate_series(0, {count - 1}) g",
        "REFRESH TABLE app.customers, app.deposits",
    )


class Deposits:
    """Two jobs. The back office sets a new tariff without a transaction, and the bank adds a day of interest in one."""

    def __init__(self, bank, *, count, bank_dsn, office_dsn):
        #: When the last job of each kind began whose join was checked.
        self.tariff_set_at = self.interest_added_at = 0
        #: Held during a job, and by a step that changes the deposits for a moment.
        self.lock = threading.Lock()
        self._bank = bank
        self._count = count
        self._bank_dsn = bank_dsn
        self._office_dsn = office_dsn
        self._numbers = itertools.count(1)

    def work(self):
        """Run the next job. They take turns once the bank has transactions."""
        with self.lock:
            number, began_at = next(self._numbers), time.time()
            if self._bank.books.has_transactions and self.interest_added_at <= self.tariff_set_at:
                if try_with_connection(self._bank_dsn, partial(self._add_interest, number)):
                    self.interest_added_at = began_at
            elif try_with_connection(self._office_dsn, partial(self._set_tariff, number)):
                self.tariff_set_at = began_at

    def find_untried(self, *, since):
        """Describe the jobs that have not succeeded from this time on."""
        if self.tariff_set_at < since:
            yield "No large update without a transaction was completed."
        if self.interest_added_at < since:
            yield "No large update in a transaction was completed."

    def _set_tariff(self, number, connection):
        """The condition keeps a late write of a failed job from undoing this one."""
        updated = connection.execute("UPDATE deposits SET tariff = %s WHERE tariff < %s", [number, number]).rowcount
        assert updated == self._count, f"Tariff {number} is set for {updated} deposits."
        connection.execute("REFRESH TABLE deposits")
        check_join(connection.execute(_JOIN.format(column="tariff", expected=number)).fetchall(), count=self._count)

    def _add_interest(self, number, connection):
        def update():
            updated = connection.execute("UPDATE deposits SET days = days + 1").rowcount
            assert updated == self._count, f"Interest is added to {updated} deposits."

        self._bank.run_block(connection, Booking(f"{number}/interest", Kind.INTEREST), update)
        check_join(connection.execute(_JOIN.format(column="days", expected=_BOOKED_DAYS)).fetchall(), count=self._count)


def check_join(rows, *, count):
    """Expect each region to have all its deposits once, and none of them to differ from the updated value."""
    counts, sums = Counter(), Counter()
    for deposit in range(count):
        region = deposit // _DEPOSITS_PER_CUSTOMER % _REGIONS
        counts[region] += 1
        sums[region] += deposit
    expected = [(region, 0, counts[region], sums[region]) for region in sorted(counts)]
    assert rows == expected, f"The join of deposits and customers gives {rows} instead of {expected}."
