"""An application that moves money between accounts on different shards, and relies on foreign keys.

On release 0.6.0, which only records its keys, it just opens accounts and issues cards. No write is repeated: the judges
in ``books`` get the outcome of each, as docs/guides/transactions.md defines it.
"""

import itertools
import random
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import psycopg

from harness.processes import polls
from tests.soak.books import OLD_ACCOUNTS, OPENING_CENTS, TOTAL_CENTS, Attempt, Booking, Books, Kind, Outcome
from tests.soak.pool import try_with_connection
from tests.soak.site import WAIT_S

#: The columns of each foreign key, by its table and its name.
FOREIGN_KEYS = {
    ("app.cards", "card_account"): "account",
    ("app.entries", "entry_account"): "account",
    ("app.entries", "entry_booking"): "booking",
    ("app.deposits", "deposit_customer"): "customer",
}
_OLD_ROWS = f"FROM generate_series({OLD_ACCOUNTS[0]}, {OLD_ACCOUNTS[-1]}) g"
TABLES = (
    "CREATE TABLE app.accounts (id BIGINT PRIMARY KEY, cents BIGINT) CLUSTERED INTO 3 SHARDS",
    "CREATE TABLE app.bookings (id TEXT PRIMARY KEY, kind TEXT, account BIGINT, payee BIGINT, cents BIGINT) "
    "CLUSTERED INTO 2 SHARDS",
    "CREATE TABLE app.entries (booking TEXT CONSTRAINT entry_booking REFERENCES app.bookings NOT ENFORCED, "
    "account BIGINT CONSTRAINT entry_account REFERENCES app.accounts NOT ENFORCED, cents BIGINT, "
    "PRIMARY KEY (booking, account)) CLUSTERED INTO 2 SHARDS",
    "CREATE TABLE app.cards (id TEXT PRIMARY KEY, "
    "account BIGINT CONSTRAINT card_account REFERENCES app.accounts NOT ENFORCED) CLUSTERED INTO 2 SHARDS",
    f"INSERT INTO app.accounts SELECT g, {OPENING_CENTS} {_OLD_ROWS}",
    f"INSERT INTO app.cards SELECT 'old' || g, g {_OLD_ROWS}",
)
_MISSING_ACCOUNT = 0
_BOOKING = "INSERT INTO bookings VALUES (%s, %s, %s, %s, %s)"
_ENTRY = "INSERT INTO entries VALUES (%s, %s, %s)"
_SUMS = (
    "SELECT (SELECT sum(cents) FROM accounts), (SELECT coalesce(sum(cents), 0) FROM entries), "
    "(SELECT count(*) FROM entries) - 2 * (SELECT count(*) FROM bookings WHERE kind = 'transfer')"
)
#: A lock that is held for this long was left behind. SQLSTATE 55P03 is therefore not retried.
_LOCK_TIMEOUT = "100s"
#: With these, a COMMIT may have succeeded. The second is PgBouncer's, for a connection to the server that broke.
_UNKNOWN_SQLSTATES = ("40003", "08P01")


class Bank:
    """The tellers. Each takes one of the connection strings, in turn."""

    def __init__(self, dsns):
        self.books = Books()
        #: Until this is set, nothing would stop a write that violates a foreign key, so the tellers try none.
        self.has_enforced_keys = False
        self._dsns = itertools.cycle(dsns)
        #: Each round opens the account with its number.
        self._rounds = itertools.count(OLD_ACCOUNTS[-1] + 1)

    def work(self):
        """Play one round. Several threads may do so at once."""
        number, began_at = next(self._rounds), time.time()
        if not self._run(partial(self._open_account, number)):
            return
        steps = [partial(self._issue_card, number)]
        if self.books.has_transactions:
            steps += [partial(self._transfer, f"{number}/{teller}") for teller in ("first", "second")]
            steps += [partial(self._cancel_transfer, number), check_sums]
        if self.has_enforced_keys:
            # The closing races with the card, and only one of them may succeed.
            steps += [partial(self._close_account, f"{number}/closing", number), partial(self._violate_key, number)]
        with ThreadPoolExecutor(len(steps)) as threads:
            if all(list(threads.map(self._run, steps))):
                self.books.progress = began_at

    def wait_until(self, moment):
        """Wait until a round that began after this time has had no error."""
        if not any(self.books.progress > moment for _ in polls(WAIT_S, interval_s=0.1)):
            raise TimeoutError("The bank completes no round.")

    def run_block(self, connection, booking, work, *, ending="COMMIT"):
        """Insert a booking and call a function in one block, and record the outcome. Without an ending, leave it open.

        A violated foreign key counts as an outcome, and any other error is raised as well.
        """
        sent_at, outcome = time.time(), Outcome.FAILED
        try:
            connection.execute("BEGIN")
            connection.execute(f"SET LOCAL lock_timeout = '{_LOCK_TIMEOUT}'")
            connection.execute(_BOOKING, [booking.token, str(booking.kind), *booking[2:]])
            work()
            if ending == "COMMIT":
                outcome = Outcome.UNKNOWN
            if ending:
                status = connection.execute(ending).statusmessage
                assert status == ending, f"The {ending} of {booking} is answered with {status}."
            outcome = Outcome.COMMITTED if ending == "COMMIT" else Outcome.ROLLED_BACK
        except psycopg.errors.ForeignKeyViolation:
            outcome = Outcome.REFUSED
            connection.execute("ROLLBACK")
        except psycopg.Error as error:
            if not connection.broken and error.sqlstate not in _UNKNOWN_SQLSTATES:
                outcome = Outcome.FAILED
            raise
        finally:
            self._record(booking.kind, booking.token, outcome, sent_at)
        return outcome

    def _run(self, step):
        """Transfers lock their accounts in any order, so they can deadlock."""
        try:
            return try_with_connection(next(self._dsns), step)
        except psycopg.errors.DeadlockDetected:
            return False

    def _open_account(self, account, connection):
        self._write(connection, Kind.OPENING, str(account), "INSERT INTO accounts VALUES (%s, 0)", [account])

    def _issue_card(self, account, connection):
        token = f"{account}/card"
        self._write(connection, Kind.CARD, token, "INSERT INTO cards VALUES (%s, %s)", [token, account])

    def _transfer(self, token, connection, *, ending="COMMIT"):
        booking = _draw_transfer(token)
        outcome = self.run_block(connection, booking, partial(_move_money, connection, booking), ending=ending)
        assert outcome is not Outcome.REFUSED, f"A foreign key refuses {booking}, whose accounts exist."

    def _cancel_transfer(self, number, connection):
        """Roll a whole transfer back, or in every fourth round just disconnect."""
        self._transfer(f"{number}/cancelled", connection, ending="ROLLBACK" if number % 4 else None)

    def _close_account(self, token, account, connection):
        delete = partial(connection.execute, "DELETE FROM accounts WHERE id = %s", [account])
        self.run_block(connection, Booking(token, Kind.CLOSING, account), delete)

    def _violate_key(self, number, connection):
        """Close an account that has a card, pay into a missing one, or do so and go back to a savepoint."""
        token = f"{number}/violation"
        booking = _draw_transfer(token)

        def correct_mistake():
            connection.execute("SAVEPOINT mistake")
            try:
                _move_money(connection, booking._replace(payee=_MISSING_ACCOUNT))
            except psycopg.errors.ForeignKeyViolation:
                connection.execute("ROLLBACK TO mistake")
                _move_money(connection, booking)

        if number % 3 == 0:
            self._close_account(token, booking.account, connection)
        elif number % 3 == 1:
            wrong = booking._replace(payee=_MISSING_ACCOUNT)
            self.run_block(connection, wrong, partial(_move_money, connection, wrong))
        else:
            self.run_block(connection, booking, correct_mistake)

    def _write(self, connection, kind, token, statement, parameters):
        """Run a statement outside a block, and record the outcome."""
        sent_at, outcome = time.time(), Outcome.UNKNOWN
        try:
            connection.execute(statement, parameters)
            outcome = Outcome.COMMITTED
        except psycopg.errors.ForeignKeyViolation:
            outcome = Outcome.REFUSED
        finally:
            self._record(kind, token, outcome, sent_at)

    def _record(self, kind, token, outcome, sent_at):
        self.books.attempts.append(Attempt(kind, token, outcome, sent_at, time.time()))


def check_sums(connection):
    """Expect each statement to see only whole transfers, while the other tellers commit theirs."""
    for _ in range(3):
        sums = connection.execute(_SUMS).fetchone()
        assert sums == (TOTAL_CENTS, 0, 0), f"One statement sees balances, entries and surplus entries of {sums}."


def _draw_transfer(token):
    payer, payee = random.sample(OLD_ACCOUNTS, 2)
    return Booking(token, Kind.TRANSFER, payer, payee, random.randint(1, 500))


def _move_money(connection, booking):
    for account, cents in ((booking.account, -booking.cents), (booking.payee, booking.cents)):
        connection.execute("UPDATE accounts SET cents = cents + %s WHERE id = %s", [cents, account])
        connection.execute(_ENTRY, [booking.token, account, cents])
    ((total,),) = connection.execute("SELECT sum(cents) FROM accounts").fetchall()
    assert total == TOTAL_CENTS, f"The block that has written {booking} sees a total of {total}."
