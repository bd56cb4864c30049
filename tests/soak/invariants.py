"""Records what the warehouse's workers were told, and judges its tables by that.

Each write leaves a token of its own in its row, and nothing removes a token. The tables can therefore be judged while
the workers go on: an unknown token belongs to a later write, or to one that had no answer.
"""

from collections import Counter
from enum import StrEnum, auto
from typing import NamedTuple

SHELF_ITEMS = 2
#: The jobs and members that exist from the start. They are so many that a lookup is worth an index.
OLD_IDS = range(1, 5001)
#: The note of a job names the dock with the number ``id % DOCKS``.
DOCKS = 97
SEARCH = "SELECT id FROM app.jobs WHERE MATCH(note, 'parcel dock{dock}') USING best_fields WITH (operator = 'and')"
#: A round adds one job and can take several, so a longer queue has jobs that the workers do not find.
WAITING_JOBS_MAX = 30
_EXAMPLES_MAX = 5


class Kind(StrEnum):
    DELIVERY = auto()
    CLAIM = auto()
    SALE = auto()
    REGISTRATION = auto()


class Outcome(StrEnum):
    DONE = auto()
    #: Nothing was written, because the shelf is empty or the name is taken.
    REFUSED = auto()
    #: Nothing was written, which proves nothing about the table.
    MISSED = auto()


#: The queries that the indexes serve. Each finds a token's subject, or a subject's token.
JOB_BY_CLAIM = "SELECT id FROM app.jobs WHERE claim = ?"
MEMBER_BY_NAME = "SELECT id FROM app.members WHERE lower(name) = ?"


class Attempt(NamedTuple):
    """A write that was answered. Its subject is the id of a job or a shelf, or a name in lower case."""

    kind: Kind
    subject: int | str | None
    token: str
    outcome: Outcome
    sent_at: float
    acknowledged_at: float


class Tables(NamedTuple):
    """The rows as scans return them: (id, claim), (id, amount, sales) and (id, name)."""

    jobs: list
    shelves: list
    members: list


class History:
    """The answered writes of a run. It is checked and described like a ``Ledger``."""

    table = "app.jobs"

    def __init__(self):
        self.attempts = []
        #: When the last round began in which no statement failed.
        self.progress = 0

    def check(self, node, *, since=0, loss=None):
        """Describe each broken invariant. The tables are small, so they are judged in full whatever ``since`` is."""
        attempts = self.list_binding(loss)

        def ask(query, *args):
            return node.sql(query, args)["rows"]

        ask("REFRESH TABLE app.jobs, app.shelves, app.members")
        tables = Tables(
            jobs=ask("SELECT id, claim FROM app.jobs"),
            shelves=ask("SELECT id, amount, sales FROM app.shelves"),
            members=ask("SELECT id, name FROM app.members"),
        )
        yield from judge_tables(attempts, tables)
        yield from judge_indexes(attempts, ask)

    def list_binding(self, loss):
        """Return the attempts that a restore cannot have undone."""
        return [attempt for attempt in self.attempts.copy() if not (loss and loss.may_include(attempt))]

    def find_untried(self, *, since):
        """Describe what has not happened from this time on, so that the run has shown nothing about it."""
        seen = {(attempt.kind, attempt.outcome) for attempt in self.attempts.copy() if attempt.sent_at >= since}
        refusals = {(Kind.CLAIM, Outcome.MISSED), (Kind.SALE, Outcome.REFUSED), (Kind.REGISTRATION, Outcome.REFUSED)}
        for kind, outcome in sorted(({(kind, Outcome.DONE) for kind in Kind} | refusals) - seen):
            yield f"No {kind} of the warehouse was {outcome}."

    def describe(self, loss):
        counts = Counter(f"{attempt.kind} {attempt.outcome}" for attempt in self.list_binding(loss))
        return f"the warehouse's writes compared: {dict(sorted(counts.items()))}"


def judge_tables(attempts, tables):
    """Describe the rules that the tables break, each with some examples."""
    for judge in (_judge_tokens, _judge_queue, _judge_stock, _judge_names):
        for fault, examples in judge(attempts, tables):
            if examples:
                yield f"{fault}: {sorted(examples)[:_EXAMPLES_MAX]}"


def _judge_tokens(attempts, tables):
    """If two workers were given the same job or item, its row has the token of only one."""
    stored = {
        Kind.CLAIM: [(claim, job) for job, claim in tables.jobs if claim is not None],
        Kind.SALE: [(sale, shelf) for shelf, _, sales in tables.shelves for sale in sales.split()],
        Kind.REGISTRATION: [(member, name.lower()) for member, name in tables.members],
    }
    for kind, pairs in stored.items():
        tokens = [token for token, _ in pairs]
        done = {(attempt.token, attempt.subject) for attempt in _select(attempts, kind, Outcome.DONE)}
        denied = {attempt.token for attempt in _select(attempts, kind, Outcome.REFUSED, Outcome.MISSED)}
        yield f"An acknowledged {kind} is lost or overwritten", done.difference(pairs)
        yield f"A {kind} is stored although its worker was told otherwise", denied.intersection(tokens)
        yield f"A {kind} was applied twice", _find_repeated(tokens)


def _judge_queue(attempts, tables):
    jobs = [job for job, _ in tables.jobs]
    waiting = [job for job, claim in tables.jobs if claim is None]
    yield "A job is lost", {*OLD_IDS, *_list_delivered(attempts)}.difference(jobs)
    yield "A job is stored twice", _find_repeated(jobs)
    yield "The workers leave jobs waiting", waiting if len(waiting) > WAITING_JOBS_MAX else []


def _judge_stock(attempts, tables):
    amounts = {shelf: amount for shelf, amount, _ in tables.shelves}
    sold_out = {attempt.subject for attempt in _select(attempts, Kind.SALE, Outcome.REFUSED)}
    unbalanced = [shelf for shelf, amount, sales in tables.shelves if amount + len(sales.split()) != SHELF_ITEMS]
    yield "A shelf is lost", set(_list_delivered(attempts)).difference(amounts)
    yield "A shelf is oversold", [shelf for shelf, amount in amounts.items() if amount < 0]
    yield "The amount and the sales of a shelf do not add up", unbalanced
    yield "A sale was refused although its shelf has items", [shelf for shelf in sold_out if amounts.get(shelf, 0) > 0]


def _judge_names(attempts, tables):
    names = [name.lower() for _, name in tables.members]
    refused = {attempt.subject for attempt in _select(attempts, Kind.REGISTRATION, Outcome.REFUSED)}
    yield "An old member is lost", {f"name{number}" for number in OLD_IDS}.difference(names)
    yield "Several members have the same name", _find_repeated(names)
    yield "A free name was refused", refused.difference(names)


def judge_indexes(attempts, ask):
    """Look for old and new rows through each index. ``ask`` returns the rows of a query with its parameters."""
    for claim in _sample(_select(attempts, Kind.CLAIM, Outcome.DONE)):
        if (rows := ask(JOB_BY_CLAIM, claim.token)) != [[claim.subject]]:
            yield f"The lookup of the claim {claim.token} finds {rows} instead of job {claim.subject}."
    for member in _sample(_select(attempts, Kind.REGISTRATION, Outcome.DONE)):
        if (rows := ask(MEMBER_BY_NAME, member.subject)) != [[member.token]]:
            yield f"The lookup of {member.subject} finds {rows} instead of member {member.token}."
    delivered = _list_delivered(attempts)
    for dock in sorted({job % DOCKS for job in _sample(delivered)}):
        found = sorted(job for (job,) in ask(SEARCH.format(dock=dock)))
        if missing := set(list_at_dock([*OLD_IDS, *delivered], dock)).difference(found):
            yield f"The search for dock{dock} misses the jobs {sorted(missing)[:_EXAMPLES_MAX]}."
        if found != list_at_dock(set(found), dock):
            yield f"The search for dock{dock} repeats jobs, or finds those of other docks: {found}"


def list_at_dock(jobs, dock):
    return sorted(job for job in jobs if job % DOCKS == dock)


def _select(attempts, kind, *outcomes):
    return [attempt for attempt in attempts if attempt.kind is kind and attempt.outcome in outcomes]


def _list_delivered(attempts):
    return [attempt.subject for attempt in _select(attempts, Kind.DELIVERY, Outcome.DONE)]


def _sample(items):
    """Return the last item and up to three earlier ones, at even distances."""
    return items[:: -(len(items) // 4 + 1)]


def _find_repeated(values):
    return [value for value, count in Counter(values).items() if count > 1]
