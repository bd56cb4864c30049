"""Runs both forms of a program on several sessions of a cluster, and compares the outcomes with those of one session.

That session belongs to PostgreSQL. Without PostgreSQL, it is a session of cratepy that reads its own writes, and it
runs the plain form.
"""

import contextlib
import json
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path

from tests.programs.clients import Outcome, fill_in
from tests.programs.interleaved.generator import SESSIONS, TABLES, Program, Step, write_program
from tests.programs.interleaved.sessions import HttpSession, PostgresSession
from tests.programs.interleaved.spelling import NUMBERS

_COLUMNS = "shop int, id int, stage int, n int"
#: Automatic refreshes are on, but too rare to hide that a statement has not asked for one.
_LONG_INTERVAL_MS = 600_000


@dataclass(frozen=True)
class Difference:
    """The first step of a run whose outcome is wrong."""

    program: Program
    steps: tuple[Step, ...]
    found: Outcome
    expected: Outcome

    @property
    def kind(self):
        return f"{self.steps[-1].kind} on {self.program.table.name}"

    def __str__(self):
        lines = [f"seed {self.program.seed}: {self.kind}, which began with {self.program.rows}"]
        lines += [f"    session {step.session}: {step.text}  {step.items}" for step in self.steps]
        return "\n".join([*lines, f"  found    {self.found}", f"  expected {self.expected}"])


@contextlib.contextmanager
def comparing(cluster, postgres=None):
    """Yield a function that takes a seed and a length, and returns the first difference of each form of its program."""
    with contextlib.ExitStack() as stack:

        def keep(session):
            return stack.enter_context(contextlib.closing(session))

        reference = ours = _Database(keep(PostgresSession(cluster.node(0).dsn, "admin")), is_postgres=False)
        if postgres is not None:
            admin = keep(PostgresSession(postgres.dsn, "admin", "-c synchronous_commit=off"))
            reference = _Database(admin, is_postgres=True)
        sessions = []
        for number in range(SESSIONS // 2):
            # A session that reads its own writes refreshes the table for all, so only one of them does.
            node, options = cluster.node(number), "-c read_own_writes=off" if number else ""
            sessions += [keep(PostgresSession(node.dsn, f"session {number}", options)), keep(HttpSession(node))]
        for session in (ours.admin, *sessions):
            # Moving rows with WITH is not atomic, and is refused otherwise.
            _execute(session, "SET unenforced = notice")

        def compare(seed, length):
            plain, rewritten = write_program(seed, length, is_plain=True), write_program(seed, length)
            expected = reference.run(plain if postgres is None else rewritten, [reference.admin] * SESSIONS)
            differences = (_find_difference(form, ours.run(form, sessions), expected) for form in (plain, rewritten))
            return [*filter(None, differences)]

        yield compare


class _Database:
    def __init__(self, admin, *, is_postgres):
        self.admin, self._is_postgres = admin, is_postgres
        self._create("numbers", "k int PRIMARY KEY, v int")
        self._create("archive", _COLUMNS)
        for table in TABLES:
            partitioning = "PARTITIONED BY (shop)" if table.layout == "partitioned" else ""
            columns = f"{_COLUMNS}, PRIMARY KEY ({', '.join(table.key)})"
            self._create(table.name, columns, partitioning, _LONG_INTERVAL_MS if table.is_refreshed else 0)
        self._load("numbers", [(number, number) for number in NUMBERS])

    def run(self, program, sessions):
        """Return each step with its outcome. Two further steps return the rows of the tables, and leave them empty."""
        self._load(program.table.name, program.rows)
        results = [(step, self._send(sessions[step.session], step)) for step in program.steps]
        for name in (program.table.name, "archive"):
            self._refresh(name)
            step = Step("final rows", 0, f"DELETE FROM {name} RETURNING *")
            results.append((step, self._send(self.admin, step)))
        if program.table.layout == "partitioned":
            # This drops the partition, so that a session of the next program may have to create it.
            _execute(self.admin, f"DELETE FROM {program.table.name} WHERE shop = 2")
        return results

    def _send(self, session, step):
        if step.is_inlined:
            step = replace(step, text=fill_in(step.text, step.items[0]), items=((),))
        outcome = _export(session, step) if step.kind == "export" and not self._is_postgres else session.send(step)
        outcome.rows.sort(key=repr)
        # The tag of CREATE TABLE AS has no count, unlike PostgreSQL's. The next step returns its rows.
        return replace(outcome, count=None) if step.text.startswith(("CREATE", "DROP")) else outcome

    def _create(self, name, columns, partitioning="", interval_ms=_LONG_INTERVAL_MS):
        clauses = f" CLUSTERED INTO 2 SHARDS {partitioning} WITH (refresh_interval = {interval_ms})"
        _execute(self.admin, f"CREATE TABLE {name} ({columns})" + ("" if self._is_postgres else clauses))

    def _load(self, name, rows):
        _execute(self.admin, f"INSERT INTO {name} VALUES {', '.join(map(str, rows))}")
        self._refresh(name)

    def _refresh(self, name):
        if not self._is_postgres:
            _execute(self.admin, f"REFRESH TABLE {name}")


def _execute(session, text):
    errors = session.send(Step("setup", 0, text)).sqlstates
    assert not errors, f"{text}: {errors}"


def _export(session, step):
    """Run a step's query in a COPY TO, and return the count with the rows of the files."""
    with tempfile.TemporaryDirectory(prefix="export-") as directory:
        text = f"COPY ({step.text}) TO DIRECTORY '{directory}' WITH (format = 'json_array')"
        outcome = session.send(replace(step, text=text))
        lines = [line for path in Path(directory).iterdir() for line in path.read_text().splitlines()]
    return replace(outcome, rows=[tuple(json.loads(line)) for line in lines])


def _find_difference(program, found, expected):
    for index, ((_, ours), (_, theirs)) in enumerate(zip(found, expected, strict=True)):
        if ours != theirs or ours.sqlstates:
            return Difference(program, tuple(step for step, _ in found[: index + 1]), ours, theirs)
    return None
