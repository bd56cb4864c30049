"""Defines schedules, and the record of what a database did with one."""

from dataclasses import dataclass, field

#: Steps that are not SQL. The first cancels the session's waiting statement. The second closes the connection without
#: ending its block, and the session's next step opens a new one.
CANCEL, DISCONNECT = "(cancel)", "(disconnect)"
#: The session that has ``transactions = off``.
PLAIN_WRITER = "off"


@dataclass(frozen=True, eq=False)
class Step:
    """One request of a session."""

    session: str
    text: str
    #: The parameters of a prepared statement. Several items are sent with ``executemany``, or as the rows of a COPY.
    items: tuple[tuple, ...] = ()
    #: Names of everything that it may lock or wait for. Waiters that share a name would race when they are woken.
    locks: frozenset = frozenset()
    #: True if SQL leaves open in which order it takes its locks and checks its rows.
    is_unordered: bool = False
    #: What PostgreSQL runs instead, where cratepy is documented to lock differently. Counts are then not compared.
    postgres_text: str | None = None

    def __str__(self):
        return f"{self.session}: {self.text}" + (f"  -- with {list(self.items)}" if self.items else "")


@dataclass(frozen=True)
class Schedule:
    """Steps in the order in which they are sent. The steps of a session that waits are put off."""

    #: Pairs of a statement and the clauses that only cratepy gets, such as the number of shards.
    setup: tuple[tuple[str, str], ...]
    steps: tuple[Step, ...]
    #: Queries that a new session runs after all others have disconnected.
    audit: tuple[str, ...]
    #: The same tables with their rows and constraints in the opposite order. No outcome may depend on that.
    reversed_setup: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True)
class Failure:
    sqlstate: str
    message: str = field(default="", compare=False)

    def __repr__(self):
        return f"error {self.sqlstate} {self.message}".strip()

    @property
    def is_about_a_row(self):
        """True for an invalid value or a violated constraint, of which a statement reports the first that it meets."""
        return self.sqlstate[:2] in ("21", "22", "23")


DEADLOCK = Failure("40P01")


@dataclass(eq=False)
class Entry:
    """A step that PostgreSQL has run."""

    step: Step
    number: int
    #: The number of the step that let it end. That is its own number unless it has waited.
    ended_at: int | None = None
    #: Sorted rows, a count of rows, a command tag, or a Failure.
    outcome: object = None

    @property
    def has_waited(self):
        return self.ended_at != self.number

    @property
    def is_unordered_failure(self):
        """True if another order of its rows could give another error, and could give it before or after a wait."""
        return self.step.is_unordered and isinstance(self.outcome, Failure) and self.outcome.is_about_a_row

    def __str__(self):
        wait = f"waits for step {self.ended_at}, then " if self.has_waited else ""
        return f"{self.number:3} {self.step}  => {wait}{self.outcome!r}"
