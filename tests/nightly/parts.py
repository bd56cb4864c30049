"""Lists the parts of the nightly run, with their seeds, sizes and expected times."""

from __future__ import annotations

import glob
import math
import shlex
import shutil
import subprocess
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.crash.killing import strace_refusal
from tests.netns.network import unavailable

ROOT: Final = Path(__file__).parents[2]
CORES: Final = 2
RUN_MINUTES_MAX: Final = 450
#: A part that takes longer is stopped, and has failed.
PART_MINUTES_MAX: Final = 40

_TEST_SHARES: Final = 8
_CORPUS_SHARES: Final = 6
_ROLLUP_SHARES: Final = 4
#: The tests that have parts of their own.
_CLIENTS, _COSTS, _ROLLUP_MODEL = "tests/clients", "tests/costs", "tests/processes/views/test_rollup_model.py"
#: The compatibility, the number of nodes and the number of queries of each part of the fuzzer.
_FUZZ: Final = (
    *[("cratedb", 1, 15_000), ("cratedb", 3, 9_000)] * 3,
    *[("postgres", 1, 14_000)] * 2,
)
#: The number of histories, the options and the minutes of each part of the model of the whole database.
_HISTORIES: Final = ((1_200, "", 17), (500, "--steps 40", 18), (300, "--nodes 3 --steps 20", 12))
#: Together, the fuzzer's parts must take each access path of reads so often.
_PATH_TAKEN_MIN: Final = 100

#: Returns what the machine lacks for a part, or None.
Need = Callable[[], str | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """One command of the nightly run."""

    name: str
    #: The arguments of Python, which runs in the root of the checkout.
    arguments: tuple[str, ...]
    #: The expected time on two idle cores of 2 GHz.
    minutes: float
    #: Two parts that each use one core run at the same time.
    cores: int = CORES
    needs: tuple[Need, ...] = ()
    seed: int | None = None
    #: For a part that is run by pytest, the options that repeat one of its tests.
    test_options: tuple[str, ...] | None = None
    #: The report shows so many lines from the end of a program's output, where its figures are.
    last_lines: int = 3

    def find_lack(self) -> str | None:
        """Return the reason why the part cannot run on this machine, or None."""
        return next(filter(None, (need() for need in self.needs)), None)


def list_parts(run_seed: int, scale: float = 1.0) -> list[Part]:
    """Return the parts of the run with this seed. Those of one core come first, and then the suites take turns.

    ``scale`` multiplies the counts and time budgets of the parts that have any.
    """
    sizes = _Sizes(run_seed, scale)
    suites = (
        _tests,
        _fuzz,
        _corpus,
        _rollup_model,
        _histories,
        _chaos,
        _stress,
        _simulations,
        _storage,
        _single_suites,
    )
    numbered = [(turn, part) for suite in suites for turn, part in enumerate(suite(sizes))]
    return [part for turn, part in sorted(numbered, key=lambda one: (one[1].cores, one[0]))]


@dataclass(frozen=True, slots=True)
class _Sizes:
    """Derives the seeds and the sizes of one run's parts."""

    run_seed: int
    scale: float

    def seed(self, name: str) -> int:
        """Return a part's first seed. Consecutive runs get unrelated ones. 200 seeds of the fuzzer share tables."""
        return zlib.crc32(f"{self.run_seed}/{name}".encode()) % 500_000 * 200

    def count(self, full: int) -> int:
        return math.ceil(full * self.scale)

    def program(
        self, name: str, command: str, *, minutes: float, cores: int = CORES, needs: tuple[Need, ...] = ()
    ) -> Part:
        """Return a part that runs a module which takes ``--seed``."""
        seed = self.seed(name)
        arguments = ("-m", *shlex.split(command), "--seed", str(seed))
        return Part(name=name, arguments=arguments, minutes=minutes * self.scale, cores=cores, needs=needs, seed=seed)

    def pytest(
        self,
        name: str,
        selection: str,
        *,
        minutes: float,
        cores: int = CORES,
        needs: tuple[Need, ...] = (),
        options: str = "",
    ) -> Part:
        """Return a part that runs the long form of some tests."""
        seed = self.seed(name)
        common = ("--long", "--seed", str(seed), *options.split())
        arguments = ("-m", "pytest", *shlex.split(selection), *common)
        return Part(
            name=name, arguments=arguments, minutes=minutes, cores=cores, needs=needs, seed=seed, test_options=common
        )


def _tests(sizes: _Sizes) -> Iterator[Part]:
    """Yield what ``make test-long`` runs."""
    others = " ".join(f"--ignore {path}" for path in (_CLIENTS, _COSTS, _ROLLUP_MODEL))
    for share in range(1, _TEST_SHARES + 1):
        selection = f"{others} --share {share}/{_TEST_SHARES} -n 3 --dist loadfile --no-loadscope-reorder"
        yield sizes.pytest(f"tests-{share}", selection, minutes=14)


def _corpus(sizes: _Sizes) -> Iterator[Part]:
    for share in range(1, _CORPUS_SHARES + 1):
        selection = f"tests/corpus/test_corpus.py --share {share}/{_CORPUS_SHARES}"
        yield sizes.pytest(f"corpus-{share}", selection, minutes=9, options="--every-way --timeout 1800")


def _rollup_model(sizes: _Sizes) -> Iterator[Part]:
    for share in range(1, _ROLLUP_SHARES + 1):
        selection = f"{_ROLLUP_MODEL} --share {share}/{_ROLLUP_SHARES}"
        yield sizes.pytest(f"rollup-model-{share}", selection, minutes=14, cores=1, needs=(_needs_postgres,))


def _histories(sizes: _Sizes) -> Iterator[Part]:
    """Yield the histories of the whole database, each part with its report of pairs, and then the mutants."""
    module, directory = "tests.simulation.database", f"build/nightly/{sizes.run_seed}/histories-at-{sizes.scale:g}"
    for number, (count, options, minutes) in enumerate(_HISTORIES, 1):
        command = f"{module} run --histories {sizes.count(count)} {options} --processes {CORES}"
        yield sizes.program(f"histories-{number}", f"{command} --directory {directory}-{number}", minutes=minutes)
    yield Part(name="histories-mutants", arguments=("-m", module, "mutants"), minutes=3, cores=1)


def _fuzz(sizes: _Sizes) -> Iterator[Part]:
    """Yield the random queries and expressions, and then the part that adds up what the queries have reached."""
    reports, total = [], 0
    for number, (compatibility, nodes, queries) in enumerate(_FUZZ, 1):
        reports.append(f"build/nightly/{sizes.run_seed}/fuzz-{number}.counts-at-{sizes.scale:g}.json")
        total += sizes.count(queries)
        command = f"tests.fuzz --queries {sizes.count(queries)} --compatibility {compatibility} --nodes {nodes}"
        yield sizes.program(f"fuzz-{number}", f"{command} --report {reports[-1]}", minutes=9, needs=(_needs_postgres,))
    for compatibility in ("cratedb", "postgres"):
        command = f"tests.fuzz --grammar scalars --queries {sizes.count(10_000)} --compatibility {compatibility}"
        yield sizes.program(f"fuzz-scalars-{compatibility}", command, minutes=3, needs=(_needs_postgres,))
    command, needs = f"tests.fuzz.smith --seconds {sizes.count(600)}", (_needs_postgres, _needs_sqlsmith)
    yield sizes.program("fuzz-smith", command, minutes=10, cores=1, needs=needs)
    least = ("--queries-min", str(total), "--taken-min", str(int(_PATH_TAKEN_MIN * sizes.scale)))
    arguments = ("-m", "tests.fuzz.report", *least, *reports)
    yield Part(name="fuzz-total", arguments=arguments, minutes=0, needs=(_needs_postgres,), last_lines=40)


def _chaos(sizes: _Sizes) -> Iterator[Part]:
    for number, options in enumerate(("", "--closed-paths all"), 1):
        command = f"tests.chaos --rounds {sizes.count(20)} {options}"
        yield sizes.program(f"chaos-{number}", command, minutes=10, needs=(unavailable,))


def _stress(sizes: _Sizes) -> Iterator[Part]:
    for nodes in (1, 3):
        command = f"tests.stress --only races --nodes {nodes} --seconds {sizes.count(240)}"
        yield sizes.program(f"stress-{nodes}", command, minutes=5)
    yield sizes.program("stress-connections", f"tests.stress --only connections --sample {sizes.count(15)}", minutes=2)


def _simulations(sizes: _Sizes) -> Iterator[Part]:
    """Yield the explorers, which repeat turns of the given scale until their time is over, and then the mutants."""
    explorations = (("nodes", "nodes", 4, 6), ("coordination", "kernel cluster trio replication", 0.5, 4))
    for name, explorers, turn, minutes in explorations:
        command = f"tests.simulation {explorers} --scale {turn * sizes.scale:g} --seconds {sizes.count(minutes * 60)}"
        yield sizes.program(f"sim-{name}", command, minutes=minutes + 1)
    arguments = ("-m", "tests.simulation", "mutants", "nodes-mutants", "determinism")
    yield Part(name="sim-mutants", arguments=arguments, minutes=5)


def _storage(sizes: _Sizes) -> Iterator[Part]:
    yield sizes.program("crash-sim", f"tests.crash.simulate --seconds {sizes.count(300)}", minutes=6)
    kills = f"--points {sizes.count(300)} --rounds {sizes.count(150)} --server-rounds {sizes.count(12)}"
    yield sizes.program("crash-kill", f"tests.crash.kill {kills}", minutes=6, needs=(strace_refusal,))
    yield sizes.program("bit-flips", f"tests.crash.flips --every {math.ceil(1 / sizes.scale)}", minutes=6)


def _single_suites(sizes: _Sizes) -> Iterator[Part]:
    yield sizes.pytest("costs", _COSTS, minutes=6, cores=1)
    yield sizes.program("privileges", f"tests.privileges --users {sizes.count(200)}", minutes=16, cores=1)
    yield sizes.pytest("clients", _CLIENTS, minutes=8, cores=1)
    packages = "tests/packages/installs.py tests/packages/upgrades.py"
    yield sizes.pytest("packages", packages, minutes=8, cores=1, needs=(_needs_history,))
    yield Part(name="demo-check", arguments=("-m", "demo", "--check"), minutes=2, cores=1)
    # A shorter soak would end before its caches are full, so the scale does not apply.
    yield Part(name="soak", arguments=("-m", "tests.soak", "--minutes", "18"), minutes=20, last_lines=40)
    # It measures how fast a master is replaced, and uses the same addresses as the chaos rounds.
    yield Part(name="netns", arguments=("-m", "tests.netns"), minutes=8, needs=(unavailable,))


def _needs_postgres() -> str | None:
    return None if glob.glob("/usr/lib/postgresql/*/bin/initdb") else "needs PostgreSQL: apt-get install -y postgresql"


def _needs_sqlsmith() -> str | None:
    return None if shutil.which("sqlsmith") else "needs SQLsmith: apt-get install -y sqlsmith"


def _needs_history() -> str | None:
    command = ["sh", "-c", "git rev-parse --is-shallow-repository"]
    is_whole = subprocess.run(command, cwd=ROOT, capture_output=True, check=False).stdout == b"false\n"
    return None if is_whole else "needs git and a clone with the whole history"
