"""Passes each seed to the checker of its grammar, and starts the nodes that a checker needs when it is first used."""

from __future__ import annotations

from collections import Counter
from typing import Final, Protocol

import psycopg

from cratepy.model.settings.session_settings import CRATEDB
from tests.fuzz.checking import GENERATORS, JOIN_RULES, LOOKUPS, RANGES, Checker
from tests.fuzz.comparing import Failure
from tests.fuzz.dashboards.checking import DashboardChecker
from tests.fuzz.databases import Refused
from tests.fuzz.large.checking import LargeChecker
from tests.fuzz.operands.checking import OperandChecker
from tests.fuzz.path_counts import PathCounts
from tests.fuzz.placed_joins import PlacedJoinChecker
from tests.fuzz.sampling import SamplingChecker
from tests.fuzz.scalars import ScalarChecker
from tests.fuzz.servers import Servers
from tests.fuzz.sources import SourceChecker
from tests.fuzz.spellings import SpellingChecker
from tests.fuzz.tables import SEEDS_PER_TABLES
from tests.fuzz.typed.checking import TypedChecker

DASHBOARDS: Final = "dashboards"
SCALARS: Final = "scalars"
OPERANDS: Final = "operands"
SAMPLES: Final = "samples"
LARGE: Final = "large"
TYPED: Final = "typed"
SPELLINGS: Final = "spellings"
PLACED_JOINS: Final = "placed_joins"
SOURCES: Final = "sources"
GRAMMARS: Final = (
    "all",
    "time",
    "differing",
    *GENERATORS,
    DASHBOARDS,
    OPERANDS,
    SAMPLES,
    SCALARS,
    LARGE,
    TYPED,
    LOOKUPS,
    JOIN_RULES,
    RANGES,
    SPELLINGS,
    PLACED_JOINS,
    SOURCES,
)
#: The turns of the grammar "all", each for one set of tables. In its own turns, the seeds rotate through the grammars
#: that share the three small tables.
_TURNS: Final = (
    *("all", DASHBOARDS, OPERANDS, "all", "time", DASHBOARDS, OPERANDS, "all", DASHBOARDS, OPERANDS, "all", SAMPLES),
    *(OPERANDS, LARGE, "all", DASHBOARDS, TYPED, LOOKUPS, JOIN_RULES, RANGES, SPELLINGS, PLACED_JOINS),
    SOURCES,
)
_CHECKERS: Final = {
    DASHBOARDS: DashboardChecker,
    LARGE: LargeChecker,
    OPERANDS: OperandChecker,
    PLACED_JOINS: PlacedJoinChecker,
    SAMPLES: SamplingChecker,
    SCALARS: ScalarChecker,
    SOURCES: SourceChecker,
    SPELLINGS: SpellingChecker,
    TYPED: TypedChecker,
}


class SeedChecker(Protocol):
    def check(self, seed: int, grammar: str, *, shrinks: bool) -> Failure | None: ...


def choose_grammar(seed: int, grammar: str) -> str:
    """Return the grammar that has its turn at this seed, in a run with the given grammar."""
    return _TURNS[seed // SEEDS_PER_TABLES % len(_TURNS)] if grammar == "all" else grammar


class Fuzzer:
    """Checks seeds of any grammar. The arguments are those of :class:`Servers`. The caller must close it."""

    def __init__(
        self, postgres: str | None, *, name: str, nodes: int = 1, ours: str | None = None, compatibility: str = CRATEDB
    ) -> None:
        self.servers = Servers(postgres, name=name, nodes=nodes, ours=ours, compatibility=compatibility)
        #: The number of statements, and the outcomes of their comparisons.
        self.counts: Counter[str] = Counter()
        self._paths = PathCounts()
        self._checkers: dict[type, SeedChecker] = {}
        self._number: int | None = None
        self._abandoned_number: int | None = None

    def check(self, seed: int, grammar: str = "all", *, shrinks: bool = True) -> Failure | None:
        """Generate the statement for this seed and compare its answers. Return the failure, if any.

        If a node dies or the tables cannot be written, the nodes are replaced, and the remaining seeds of those tables
        are skipped.
        """
        number, grammar = seed // SEEDS_PER_TABLES, choose_grammar(seed, grammar)
        if number == self._abandoned_number:
            return None
        try:
            if number != self._number:
                self._number = number
                self.count_paths()
            return self.find_checker(grammar).check(seed, grammar, shrinks=shrinks)
        except (Refused, psycopg.OperationalError) as error:
            failure = Failure(seed, f"the run fails: {error}", "", context=self.servers.list_log_tails())
            self._abandoned_number = number
            self._checkers.clear()
            self.servers.close()
            return failure

    def find_checker(self, grammar: str) -> SeedChecker:
        kind = _CHECKERS.get(grammar, Checker)
        if kind not in self._checkers:
            self._checkers[kind] = kind(self.servers, self.counts)
        return self._checkers[kind]

    def count_paths(self) -> Counter[str]:
        """Return how many of the queries so far took each access path. The logs are bounded, so read them regularly."""
        return self._paths.read_logs(self.servers.list_observers())

    def close(self) -> None:
        self.servers.close()
