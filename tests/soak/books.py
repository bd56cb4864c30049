"""Records what the bank's tellers were told, and judges its tables by that.

Each block inserts a booking that describes the block's other changes. The tables therefore show by themselves whether
a commit is whole, even if it had no answer. They are read in one statement, and can be judged while the tellers go on.
"""

from collections import Counter, defaultdict
from enum import StrEnum, auto
from typing import NamedTuple

from tests.soak.pool import connect_to_node

#: The accounts that exist from the start, each with a card. They are so few that transfers wait for each other.
OLD_ACCOUNTS = range(1, 13)
OPENING_CENTS = 100_000
TOTAL_CENTS = len(OLD_ACCOUNTS) * OPENING_CENTS
_ALL_ROWS = """
SELECT 'accounts', NULL::text, NULL::text, id, NULL::bigint, cents FROM app.accounts
UNION ALL SELECT 'bookings', id, kind, account, payee, cents FROM app.bookings
UNION ALL SELECT 'entries', booking, NULL, account, NULL, cents FROM app.entries
UNION ALL SELECT 'cards', id, NULL, account, NULL, NULL FROM app.cards
UNION ALL SELECT 'deposits', NULL, NULL, NULL, NULL, days FROM app.deposits GROUP BY days
"""
_EXAMPLES_MAX = 5


class Kind(StrEnum):
    OPENING = auto()
    CARD = auto()
    TRANSFER = auto()
    CLOSING = auto()
    INTEREST = auto()


class Outcome(StrEnum):
    COMMITTED = auto()
    #: The teller asked for the rollback, or left without a commit.
    ROLLED_BACK = "rolled back"
    #: A foreign key was violated.
    REFUSED = auto()
    #: An error that may be retried has rolled the block back.
    FAILED = auto()
    UNKNOWN = auto()


#: What has to happen once the foreign keys are enforced. The other outcomes depend on races and on faults.
_EXPECTED = (
    (Kind.OPENING, Outcome.COMMITTED),
    (Kind.TRANSFER, Outcome.COMMITTED),
    (Kind.TRANSFER, Outcome.ROLLED_BACK),
    (Kind.TRANSFER, Outcome.REFUSED),
    (Kind.CLOSING, Outcome.REFUSED),
)
#: A restore may undo a commit, and with it the reason for a refusal.
_AFTER_A_LOSS = {Outcome.COMMITTED: Outcome.UNKNOWN, Outcome.REFUSED: Outcome.FAILED}


class Attempt(NamedTuple):
    """A block or a single write. Its token is the id of its booking, its card or its account."""

    kind: Kind
    token: str
    outcome: Outcome
    sent_at: float
    acknowledged_at: float


class Booking(NamedTuple):
    """A row of ``bookings``. A transfer moves the cents from the account to the payee."""

    token: str
    kind: str
    account: int | None = None
    payee: int | None = None
    cents: int | None = None


class Tables(NamedTuple):
    """The rows that one statement has seen."""

    #: (id, cents)
    accounts: list
    bookings: list[Booking]
    #: (booking, account, cents)
    entries: list
    #: (id, account)
    cards: list
    #: The distinct numbers of days for which deposits have had interest.
    days: list


class Books:
    """The attempts of a run. They are checked and described like a ``Ledger``."""

    table = "app.bookings"

    def __init__(self):
        self.attempts = []
        #: When the last round began in which no statement failed.
        self.progress = 0
        #: Until this is set, a statement can see a card before its account, so only lost rows are looked for.
        self.has_transactions = False

    def check(self, node, *, since=0, loss=None):
        """Describe each broken rule. The tables are judged in full whatever ``since`` is."""
        attempts, has_transactions = self.list_binding(loss), self.has_transactions
        # The step that switches transactions on ends the earlier sessions of the application's user.
        with connect_to_node(node, user="app" if has_transactions else "office") as connection:
            if not has_transactions:
                connection.execute("REFRESH TABLE app.accounts, app.cards")
            tables = _read_tables(connection)
        judges = JUDGES if has_transactions else (_judge_outcomes,)
        yield from judge_tables(attempts, tables, judges)

    def list_binding(self, loss):
        """Return the attempts, with only what their outcomes still prove after a restore."""
        return [
            attempt._replace(outcome=_AFTER_A_LOSS.get(attempt.outcome, attempt.outcome))
            if loss and loss.may_include(attempt)
            else attempt
            for attempt in self.attempts.copy()
        ]

    def find_untried(self, *, since):
        """Describe what has not happened from this time on, so that the run has shown nothing about it."""
        seen = {(attempt.kind, attempt.outcome) for attempt in self.attempts.copy() if attempt.sent_at >= since}
        return [f"No {kind} of the bank was {outcome}." for kind, outcome in _EXPECTED if (kind, outcome) not in seen]

    def describe(self, loss):
        counts = Counter(f"{attempt.kind} {attempt.outcome}" for attempt in self.list_binding(loss))
        return f"the bank's writes compared: {dict(sorted(counts.items()))}"


def _read_tables(connection):
    tables = Tables([], [], [], [], [])
    for table, token, kind, account, payee, number in connection.execute(_ALL_ROWS):
        match table:
            case "accounts":
                tables.accounts.append((account, number))
            case "bookings":
                tables.bookings.append(Booking(token, kind, account, payee, number))
            case "entries":
                tables.entries.append((token, account, number))
            case "cards":
                tables.cards.append((token, account))
            case "deposits":
                tables.days.append(number)
    return tables


def judge_tables(attempts, tables, judges):
    """Describe the rules that the tables break, each with some examples."""
    for judge in judges:
        for fault, examples in judge(attempts, tables):
            if examples:
                yield f"{fault}: {sorted(examples)[:_EXAMPLES_MAX]}"


def _judge_outcomes(attempts, tables):
    """An account that was opened is either there, or named by the booking that closed it."""
    accounts = {account for account, _ in tables.accounts} | _find_closed(tables)
    stored = {*map(str, accounts), *(row[0] for row in (*tables.bookings, *tables.cards))}
    tokens = defaultdict(set)
    for attempt in attempts:
        tokens[attempt.outcome].add(attempt.token)
    yield "An acknowledged commit is lost", tokens[Outcome.COMMITTED] - stored
    for outcome in (Outcome.ROLLED_BACK, Outcome.REFUSED, Outcome.FAILED):
        yield f"A write is stored although its outcome was '{outcome}'", tokens[outcome] & stored


def _judge_commits(_attempts, tables):
    """Compare each table with what the bookings say about it."""
    booked = Counter()
    balances = Counter(dict.fromkeys(OLD_ACCOUNTS, OPENING_CENTS))
    for token, kind, payer, payee, cents in tables.bookings:
        if kind == Kind.TRANSFER:
            booked.update([(token, payer, -cents), (token, payee, cents)])
            balances.update({payer: -cents, payee: cents})
    entries = Counter(tables.entries)
    total = sum(cents for _, cents in tables.accounts)
    days = sum(booking.kind == Kind.INTEREST for booking in tables.bookings)
    yield "A transfer lacks an entry", booked - entries
    yield "An entry belongs to no transfer", entries - booked
    yield "A balance differs from its transfers", [row for row in tables.accounts if row[1] != balances[row[0]]]
    yield f"The accounts do not hold {TOTAL_CENTS} cents", [total] if total != TOTAL_CENTS else []
    yield "A closed account is still there", _find_closed(tables).intersection(dict(tables.accounts))
    yield f"Interest is booked for {days} days, but deposits have had it for", set(tables.days) - {days}


def _judge_keys(_attempts, tables):
    accounts = dict(tables.accounts)
    bookings = {booking.token for booking in tables.bookings}
    yield "A card is an orphan", [row for row in tables.cards if row[1] not in accounts]
    yield "An entry is an orphan", [row for row in tables.entries if row[0] not in bookings or row[1] not in accounts]


def _judge_races(attempts, tables):
    """A new account's card may be refused only after its closing, and its closing only after its card."""
    refused = {attempt.token for attempt in attempts if attempt.outcome is Outcome.REFUSED}
    with_card = {account for _, account in tables.cards}
    accounts = {account for account, _ in tables.accounts}
    yield "An open account was refused a card", [one for one in accounts if f"{one}/card" in refused]
    yield "An unused account could not be closed", [one for one in accounts - with_card if f"{one}/closing" in refused]


def _find_closed(tables):
    return {booking.account for booking in tables.bookings if booking.kind == Kind.CLOSING}


JUDGES = (_judge_outcomes, _judge_commits, _judge_keys, _judge_races)
