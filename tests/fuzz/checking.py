"""Runs a random statement on several databases, compares the answers, and shrinks any failure."""

from __future__ import annotations

import random
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from cratepy.model.settings.access_paths import AccessPath
from tests.corpus.configurations import READ_STEPS
from tests.fuzz import times
from tests.fuzz.analytical import AnalyticalQueries
from tests.fuzz.databases import Database, Refused, Rows, fill
from tests.fuzz.differences import is_intended_refusal
from tests.fuzz.marks import plain, smaller
from tests.fuzz.nesting import NestedQueries
from tests.fuzz.postgres_meanings import DifferingQueries
from tests.fuzz.queries import SORTED, Queries
from tests.fuzz.rewriting import AS_IT_IS, forms
from tests.fuzz.tables import NAMES, random_rows

#: The number of statements that share one set of tables. Filling the tables costs as much as several queries.
SEEDS_PER_TABLES = 200
#: The generator of each grammar. The grammar "all" rotates through them, and through "differing" for PostgreSQL's
#: compatibility.
GENERATORS = {"expressions": Queries, "nested": NestedQueries, "analytical": AnalyticalQueries}
#: The grammar "time" has a table and a session time zone of its own, so "all" gives it every fourth set of tables.
GRAMMARS = ("all", "time", "differing", *GENERATORS)
_SMALLER_TRIES_MAX = 400
_WRITE_SHARE = 0.04
_ERROR = " fails: "
_WRITE = re.compile(r"\b(INSERT|UPDATE|DELETE) ")
#: Wrong answers count as one kind of failure if their shrunk statements contain the same keywords from this list.
_FEATURES = re.compile(
    r"\b(?:INSERT|UPDATE|DELETE|WITH|DISTINCT|GROUP BY|JOIN|UNION|INTERSECT|EXCEPT|OVER|RANGE|GROUPS|LIMIT|"
    r"OFFSET|LATERAL|ASOF|ROLLUP|CUBE|SETS|dbl)\b"
)


@dataclass(frozen=True)
class Comparison:
    """Two databases that must give the same answer. ``form`` is a template that wraps the query for ``other``."""

    database: Database
    other: Database
    form: str = AS_IT_IS

    def difference(self, text: str, counts: Counter[str] | None = None) -> str | None:
        """Return the difference between the two answers, or None if they agree or the reference refuses the statement.

        The outcome is added to ``counts``, so that a run can report how many statements were really compared.
        """
        statement, counts = plain(text), Counter() if counts is None else counts
        try:
            wanted = answer(self.database, statement)
        except Refused as error:
            counts["refused by the reference"] += 1
            return f"{self.database.name}{_ERROR}{error}" if "internal error" in str(error) else None
        try:
            found = answer(self.other, self.form.replace(AS_IT_IS, statement))
        except Refused as error:
            counts["refused by cratepy"] += 1
            return None if is_intended_refusal(str(error)) else f"{self.other.name}{_ERROR}{error}"
        counts["answers compared" if wanted else "empty answers compared"] += 1
        if not statement.endswith(SORTED) or self.form != AS_IT_IS:
            wanted, found = sorted(wanted, key=repr), sorted(found, key=repr)
        if wanted == found:
            return None
        return f"{self.database.name}: {_shown(wanted)}\n  {self.other.name}: {_shown(found)}"


def answer(database: Database, statement: str) -> Rows:
    """Return the rows of a query, or the contents of the target table after a write."""
    if not _WRITE.search(statement):
        return database.read(statement)
    database.do("DELETE FROM written")
    for write in ("INSERT INTO written SELECT * FROM t1", statement):
        database.do(write)
        database.refresh("written")
    return database.read("SELECT * FROM written")


@dataclass(frozen=True)
class Failure:
    seed: int
    difference: str
    statement: str
    form: str
    rows: Sequence[str]
    is_shrunk: bool = True

    @property
    def kind(self) -> str:
        """Return a short label that is the same for failures that probably have the same cause."""
        if _ERROR in self.difference:
            return "error: " + re.sub(r"\d+", "N", self.difference.partition(_ERROR)[2].replace("\n", " "))[:120]
        if not self.is_shrunk:
            return "wrong rows, not made smaller"
        return "wrong rows: " + ", ".join(sorted(set(_FEATURES.findall(self.statement))))

    def __str__(self) -> str:
        asked = "" if self.form == AS_IT_IS else f"\n  asked as {self.form}"
        rows = "".join(f"\n  {row};" for row in self.rows)
        return f"seed {self.seed}:{rows}\n  {self.statement}{asked}\n  {self.difference}"


class Checker:
    """Checks random statements. The databases in ``ours`` differ in storage; ``postgres`` is the
    reference if present, and ``duckdb`` is the reference for ASOF JOIN.
    """

    def __init__(self, ours: Sequence[Database], postgres: Database | None, duckdb: Database) -> None:
        self.ours = ours
        self.postgres = postgres
        self.duckdb = duckdb
        self.is_postgres = ours[0].is_postgres
        self.databases = [*ours, duckdb, *([postgres] if postgres else [])]
        #: The number of statements, and the outcomes of their comparisons.
        self.counts: Counter[str] = Counter()
        #: The number of the tables that are loaded and whether they are for the grammar "time", and their rows.
        self._tables: tuple[int, bool] | None = None
        self._rows: list[tuple[str, str]] = []
        self._kinds_seen: set[str] = set()

    def check(self, seed: int, grammar: str = "all", *, shrinks: bool = True) -> Failure | None:
        """Generate the statement for this seed and compare its answers. Return the failure, if any."""
        self.counts["statements"] += 1
        number = seed // SEEDS_PER_TABLES
        is_time = grammar == "time" or (grammar == "all" and number % 4 == 3)
        if self._tables != (number, is_time):
            self._fill(number, is_time=is_time)
        if is_time:
            text, templates = times.TimeQueries(random.Random(seed), number, self.is_postgres).statement(), []
        else:
            text, templates = self._generate(seed, grammar)
        for comparison in self._comparisons(seed, self.duckdb if " ASOF " in text else self.postgres, templates):
            if (difference := comparison.difference(text, self.counts)) is not None:
                if shrinks:
                    return self._smallest(seed, comparison, text, difference)
                return Failure(seed, difference, plain(text), comparison.form, (), is_shrunk=False)
        return None

    def _generate(self, seed: int, grammar: str) -> tuple[str, list[str]]:
        """Return a statement over the ordinary tables, and the templates of rewritten forms to compare it with."""
        chance = random.Random(seed)
        generators = GENERATORS | ({"differing": DifferingQueries} if self.is_postgres else {})
        queries = generators[[*generators][seed % len(generators)] if grammar == "all" else grammar](chance)
        if chance.random() < _WRITE_SHARE:
            return queries.write("written"), []
        text, kinds = queries.statement()
        if self.is_postgres and self.postgres:
            while " ASOF " in text:  # PostgreSQL has none.
                text, _ = queries.statement()
            return text, []
        return text, [] if self.postgres and (isinstance(queries, NestedQueries) or seed % 5) else [
            forms(chance, kinds)
        ]

    def _fill(self, number: int, *, is_time: bool) -> None:
        """Fill the tables, and close some access paths in all sessions but the first.

        Those sessions always use the engine, because tables this small would often go to the Python executor.
        """
        self._tables = number, is_time
        self._rows = times.random_rows(number) if is_time else random_rows(random.Random(number))
        zoned = [database for database in self.databases if database is not self.duckdb]
        for database in zoned:
            database.do(f"SET TIME ZONE '{times.setting(number)[0] if is_time else 'UTC'}'")
        fill(zoned if is_time else self.databases, self._rows, (times.TABLE,) if is_time else NAMES)
        chance = random.Random(number)
        for database in self.ours[1:]:
            closed = {AccessPath.FEW_ROWS, *chance.choice(READ_STEPS)}
            database.do(f"SET closed_access_paths = '{', '.join(sorted(closed))}'")

    def _comparisons(self, seed: int, reference: Database | None, templates: Sequence[str]) -> Iterator[Comparison]:
        ours = self.ours[seed // len(GENERATORS) % len(self.ours)]
        if reference:
            yield Comparison(reference, ours)
        else:
            yield Comparison(self.ours[0], self.ours[-1 if ours is self.ours[0] else self.ours.index(ours)])
        for template in templates:
            yield Comparison(ours, ours, template)

    # --- shrinking ----------------------------------------------------------------------------------------------------

    def _smallest(self, seed: int, comparison: Comparison, text: str, difference: str) -> Failure:
        """Shrink the statement. For the first failure of a kind, also shrink the tables, which takes much longer."""
        text = self._smaller_text(comparison, text)
        difference = comparison.difference(text) or f"{difference}\n  (the difference does not come back)"
        names = {name for name in (*NAMES, times.TABLE) if name in plain(text)}
        names |= {NAMES[0]} if _WRITE.search(text) else set()
        rows = [(name, row) for name, row in self._rows if name in names]
        kind = Failure(seed, difference, plain(text), comparison.form, ()).kind
        if kind not in self._kinds_seen and names:
            self._kinds_seen.add(kind)
            self._tables = None
            for row in list(rows):
                fewer = [one for one in rows if one != row]
                fill([comparison.database, comparison.other], fewer, sorted(names))
                if (found := comparison.difference(text)) is not None:
                    rows, difference = fewer, found
        inserts = [f"INSERT INTO {name} VALUES {row}" for name, row in rows]
        return Failure(seed, difference, plain(text), comparison.form, inserts)

    def _smaller_text(self, comparison: Comparison, text: str) -> str:
        tries = 0
        is_smaller = True
        while is_smaller and tries < _SMALLER_TRIES_MAX:
            is_smaller = False
            for candidate in filter(_has_one_answer, smaller(text)):
                tries += 1
                if comparison.difference(candidate) is not None:
                    text, is_smaller = candidate, True
                    break
        return text


def _has_one_answer(text: str) -> bool:
    """Return False if shrinking has left a LIMIT or OFFSET without any order, so that other rows would be right too."""
    return "ORDER BY" in text or not re.search(r"\b(?:LIMIT|OFFSET)\b", text)


def _shown(rows: Rows) -> str:
    more = f" … {len(rows)} rows" if len(rows) > 6 else ""
    return f"{rows[:6]}{more}"
