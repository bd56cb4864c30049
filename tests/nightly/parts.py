"""Lists the parts of the nightly run, with their seeds and their shares of the time.

The usual run and the deep one have the same parts. In the deep run, each does all its work, or a fixed number of seeds.
The usual run has to end within ``RUN_MINUTES_MAX``, so its parts are cut in two ways:

- A part that draws seeds stops by the clock, and reports how many it has run. A slow machine runs fewer.
- A part with too much fixed work runs one slice of it. The run's seed chooses the slice, so successive runs cover all.

A part that the clock stops before its last test, or before its minimum of seeds, is incomplete. The next run of the
same seed resumes it.
"""

from __future__ import annotations

import glob
import math
import shlex
import shutil
import subprocess
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, NamedTuple

from harness.pgbouncer import find_pgbouncer
from tests.crash.killing import strace_refusal
from tests.kubernetes import control_plane
from tests.netns.network import unavailable
from tests.netns.scenarios import SCENARIOS
from tests.shares import Share

ROOT: Final = Path(__file__).parents[2]
CORES: Final = 2
RUN_MINUTES_MAX: Final = 150
#: A part that takes longer is stopped, and has failed.
PART_MINUTES_MAX: Final = 40

_TEST_SHARES: Final = 8
_CORPUS_SHARES: Final = 6
_ROLLUP_SHARES: Final = 4
#: The tests that have parts of their own.
_APPLICATIONS: Final = "tests/applications"
_CLIENTS, _COSTS, _ROLLUP_MODEL = "tests/clients", "tests/costs", "tests/processes/views/test_rollup_model.py"
#: The compatibility, the number of nodes, the grammar and the deep number of queries of each part of the fuzzer.
_FUZZ: Final = (
    *[("cratedb", 1, "all", 13_500), ("cratedb", 3, "all", 8_100)] * 3,
    *[("postgres", 1, "all", 12_600)] * 2,
    # Only dashboards on several nodes take paths like top_groups, and a short part may end before their turn.
    ("cratedb", 3, "dashboards", 3_000),
)
#: The slices of Django's own tests, as the option ``-k`` selects their suites.
_DJANGO_SLICES: Final = ("migrations", "schema", "not migrations and not schema")
#: The deep number of histories, the options and the deep minutes of each part of the model of the whole database.
_HISTORIES: Final = ((960, "", 13.5), (400, "--steps 40", 14.5), (240, "--nodes 3 --steps 20", 10))
#: Together, the fuzzer's parts of a deep run must take each access path of reads so often. Otherwise once is enough.
_PATH_TAKEN_MIN: Final = 100
#: A random search of the usual run must complete this fraction of the deep run's seeds.
_SEEDS_FRACTION_MIN: Final = 0.05
#: No attempt uses more consecutive seeds than this.
_SEEDS_PER_ATTEMPT_MAX: Final = 100_000

#: Returns what the machine lacks for a part, or None.
Need = Callable[[], str | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """One command of the nightly run."""

    name: str
    #: The arguments of Python, which runs in the root of the checkout.
    arguments: tuple[str, ...]
    #: The part's share of the time. In a deep run, it is the expected time on two idle cores of 2 GHz.
    minutes: float
    #: Two parts that each use one core run at the same time.
    cores: int = CORES
    needs: tuple[Need, ...] = ()
    seed: int | None = None
    #: Which slice of its work the part does in this run, or None if it does all.
    slice: Share | None = None
    #: For a part that is run by pytest, the options that repeat one of its tests.
    test_options: tuple[str, ...] | None = None
    #: The report shows so many lines from the end of a program's output, where its figures are.
    last_lines: int = 3
    #: How many statements, rounds or histories a random search must complete, in all its attempts together.
    completed_min: int = 0
    #: Further options for an attempt that resumes a random search.
    resume_options: tuple[str, ...] = ()
    #: The parts whose results this one adds up, and which must have passed before it runs.
    after: tuple[Part, ...] = ()

    def continue_search(self, attempts: int) -> Part:
        """Return the part with seeds that none of its earlier attempts has used."""
        arguments = [*self.arguments, *self.resume_options]
        arguments[arguments.index("--seed") + 1] = str(self.seed + attempts * _SEEDS_PER_ATTEMPT_MAX)
        return replace(self, arguments=tuple(arguments))

    def find_lack(self) -> str | None:
        """Return the reason why the part cannot run on this machine, or None."""
        return next(filter(None, (need() for need in self.needs)), None)


class Minutes(NamedTuple):
    """The times of one part."""

    #: Its share of the usual run.
    share: float
    #: The end of its share, which it needs to finish its last seed and to check the result.
    ending: float
    #: Its expected time in a deep run.
    deep: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """Derives the seeds, sizes and slices of one run's parts."""

    seed: int
    #: Multiplies the counts and times of the parts that have any, for a trial.
    scale: float = 1.0
    is_deep: bool = False

    @property
    def directory(self) -> str:
        """The place for the files that the parts write themselves."""
        return f"build/nightly/deep/{self.seed}" if self.is_deep else f"build/nightly/{self.seed}"

    def derive_seed(self, name: str) -> int:
        """Return a part's first seed. Consecutive runs get unrelated ones. 200 seeds of the fuzzer share tables."""
        return zlib.crc32(f"{self.seed}/{name}".encode()) % 500_000 * 200

    def count(self, full: float) -> int:
        return math.ceil(full * self.scale)

    def choose_slice(self, slices: int) -> Share | None:
        """Return this run's slice of some fixed work, or None if the run is deep and does all of it."""
        return None if self.is_deep else Share(self.seed % slices + 1, slices)

    def program(
        self,
        name: str,
        command: str,
        minutes: Minutes,
        *,
        at_least: float,
        deep_options: str = "",
        clock: str | None = "--seconds",
        cores: int = CORES,
        needs: tuple[Need, ...] = (),
    ) -> Part:
        """Return a part that runs a module which takes ``--seed``. ``clock`` is the option that stops it in time.

        The part is incomplete until the module has reported ``at_least`` so much progress.
        """
        if self.is_deep:
            command += f" {deep_options}"
        elif clock is not None:
            command += f" {clock} {self._count_seconds(minutes)}"
        seed = self.derive_seed(name)
        arguments = ("-m", *shlex.split(command), "--seed", str(seed))
        expected = minutes.deep if self.is_deep else minutes.share
        return Part(
            name=name,
            arguments=arguments,
            minutes=expected * self.scale,
            cores=cores,
            needs=needs,
            seed=seed,
            completed_min=self.count(at_least),
        )

    def pytest(
        self,
        name: str,
        selection: str,
        minutes: Minutes,
        *,
        share: Share | None = None,
        slices: int = 1,
        cores: int = CORES,
        needs: tuple[Need, ...] = (),
        options: str = "",
    ) -> Part:
        """Return a part that runs the long form of some tests, or this run's slice of a share of them."""
        chosen = self.choose_slice(slices) if slices > 1 else None
        if share is not None and chosen is not None:
            # The part for share 3 of 8 runs 3/64 in the first of eight nights, 11/64 in the second, and so on.
            share = Share((chosen.number - 1) * share.total + share.number, share.total * slices)
        if share is not None:
            selection += f" --share {share.number}/{share.total}"
        if not self.is_deep:
            selection += f" --seconds {self._count_seconds(minutes)}"
        seed = self.derive_seed(name)
        common = ("--long", "--seed", str(seed), *options.split())
        return Part(
            name=name,
            arguments=("-m", "pytest", *shlex.split(selection), *common),
            minutes=minutes.deep if self.is_deep else minutes.share * self.scale,
            cores=cores,
            needs=needs,
            seed=seed,
            slice=chosen,
            test_options=common,
        )

    def _count_seconds(self, minutes: Minutes) -> int:
        """Return the time after which a part begins nothing new."""
        return self.count((minutes.share - minutes.ending) * 60)


def list_parts(run: Run) -> list[Part]:
    """Return the parts of a run.

    Those of one core come first, the longest first, so that both cores become free at about the same time. Then the
    suites take turns, so that a run which is cut short has something of each.
    """
    suites = (
        _tests,
        _fuzz,
        _corpus,
        _rollup_model,
        _histories,
        _applications,
        _chaos,
        _stress,
        _simulations,
        _storage,
        _single_suites,
    )
    turns = {part: turn for suite in suites for turn, part in enumerate(suite(run))}
    narrow = sorted((part for part in turns if part.cores < CORES), key=lambda part: -part.minutes)
    return narrow + sorted((part for part in turns if part.cores == CORES), key=turns.__getitem__)


def _tests(run: Run) -> Iterator[Part]:
    """Yield what ``make test-long`` runs. A slice has too few files to keep several workers busy, so it gets one."""
    selection = " ".join(f"--ignore {path}" for path in (_APPLICATIONS, _CLIENTS, _COSTS, _ROLLUP_MODEL))
    cores = 1
    if run.is_deep:
        selection += " -n 3 --dist loadfile --no-loadscope-reorder"
        cores = CORES
    minutes = Minutes(share=6.5, ending=0.5, deep=14)
    for number in range(1, _TEST_SHARES + 1):
        yield run.pytest(
            f"tests-{number}", selection, minutes, share=Share(number, _TEST_SHARES), slices=8, cores=cores
        )


def _corpus(run: Run) -> Iterator[Part]:
    """Yield the corpus in every configuration. Its single node does most of the work, so a part needs one core."""
    minutes = Minutes(share=4, ending=0.6, deep=18)
    for number in range(1, _CORPUS_SHARES + 1):
        yield run.pytest(
            f"corpus-{number}",
            "tests/corpus/test_corpus.py",
            minutes,
            share=Share(number, _CORPUS_SHARES),
            slices=8,
            cores=1,
            options="--every-way --timeout 1800",
        )


def _rollup_model(run: Run) -> Iterator[Part]:
    """Yield the sixteen histories of rollups. A slice is one history, which cannot stop by the clock."""
    minutes = Minutes(share=4.5, ending=0, deep=14)
    for number in range(1, _ROLLUP_SHARES + 1):
        share = Share(number, _ROLLUP_SHARES)
        yield run.pytest(
            f"rollup-model-{number}", _ROLLUP_MODEL, minutes, share=share, slices=4, cores=1, needs=(_needs_postgres,)
        )


def _histories(run: Run) -> Iterator[Part]:
    """Yield the histories of the whole database, each part with its report of pairs, and then the mutants."""
    module = "tests.simulation.database"
    for number, (count, options, deep_minutes) in enumerate(_HISTORIES, 1):
        command = f"{module} run --histories {run.count(count)} {options} --processes {CORES}"
        command += f" --directory {run.directory}/histories-at-{run.scale:g}-{number}"
        yield run.program(
            f"histories-{number}",
            command,
            Minutes(share=1.65, ending=0.2, deep=deep_minutes),
            at_least=count * _SEEDS_FRACTION_MIN,
        )
    yield Part(name="histories-mutants", arguments=("-m", module, "mutants"), minutes=4, cores=1)


def _applications(run: Run) -> Iterator[Part]:
    """Yield the published programs. A slice is one program, which cannot stop by the clock."""
    names = sorted(path.stem for path in (ROOT / _APPLICATIONS / "requirements").glob("*.txt"))
    chosen = run.choose_slice(len(names))
    selection = _APPLICATIONS if chosen is None else f"{_APPLICATIONS} -k {names[chosen.number - 1]}"
    minutes = Minutes(share=5, ending=0, deep=18)
    yield run.pytest("applications", selection, minutes, slices=len(names), cores=1, needs=(_needs_postgres,))


def _fuzz(run: Run) -> Iterator[Part]:
    """Yield the random queries and expressions, and then the part that adds up what the queries have reached."""
    needs = (_needs_postgres,)
    reports = []
    searches = []
    for number, (compatibility, nodes, grammar, queries) in enumerate(_FUZZ, 1):
        reports.append(f"{run.directory}/fuzz-{number}.counts-at-{run.scale:g}.json")
        command = f"tests.fuzz --queries {run.count(queries)} --compatibility {compatibility} --nodes {nodes}"
        command += f" --grammar {grammar} --report {reports[-1]}"
        minutes = Minutes(share=1.2, ending=0.2, deep=8.1 if grammar == "all" else 5)
        part = run.program(f"fuzz-{number}", command, minutes, at_least=queries * _SEEDS_FRACTION_MIN, needs=needs)
        searches.append(replace(part, resume_options=("--add-to-report",)))
    yield from searches
    for compatibility in ("cratedb", "postgres"):
        command = f"tests.fuzz --grammar scalars --queries {run.count(10_000)} --compatibility {compatibility}"
        yield run.program(
            f"fuzz-scalars-{compatibility}", command, Minutes(share=0.6, ending=0.1, deep=3), at_least=500, needs=needs
        )
    yield run.program(
        "fuzz-smith",
        "tests.fuzz.smith",
        Minutes(share=3, ending=0.3, deep=10),
        at_least=500,
        deep_options=f"--seconds {run.count(600)}",
        cores=1,
        needs=(_needs_postgres, _needs_sqlsmith),
    )
    queries_min = sum(run.count(queries) for *_, queries in _FUZZ)
    taken_min = int(_PATH_TAKEN_MIN * run.scale)
    if not run.is_deep and run.scale < 1:  # The parts of a trial may spend all their time starting their nodes.
        queries_min = taken_min = 0
    elif not run.is_deep:
        queries_min = int(queries_min * _SEEDS_FRACTION_MIN)
        taken_min = 1
    arguments = ("-m", "tests.fuzz.report", "--queries-min", str(queries_min), "--taken-min", str(taken_min), *reports)
    yield Part(name="fuzz-total", arguments=arguments, minutes=0, needs=needs, last_lines=40, after=tuple(searches))


def _chaos(run: Run) -> Iterator[Part]:
    minutes = Minutes(share=5, ending=1.5, deep=10)
    for number, options in enumerate(("", "--closed-paths all"), 1):
        command = f"tests.chaos --rounds {run.count(20)} {options}"
        yield run.program(f"chaos-{number}", command, minutes, at_least=3, needs=(unavailable,))


def _stress(run: Run) -> Iterator[Part]:
    minutes = Minutes(share=1.5, ending=0.6, deep=4.5)
    for nodes in (1, 3):
        command = f"tests.stress --only races --nodes {nodes}"
        yield run.program(f"stress-{nodes}", command, minutes, at_least=2, deep_options=f"--seconds {run.count(210)}")
    command = f"tests.stress --only connections --sample {run.count(15)}"
    yield run.program(
        "stress-connections", command, Minutes(share=1.5, ending=0.3, deep=2), at_least=5, clock="--crowd-seconds"
    )
    command = "tests.stress --only overload --overload-seconds 15"
    yield run.program("stress-overload", command, Minutes(share=1, ending=0, deep=1), at_least=0, clock=None)


def _simulations(run: Run) -> Iterator[Part]:
    """Yield the explorers, which repeat turns of the given scale until their time is over, and then the mutants."""
    for name, explorers, turn, deep_seconds, minutes in (
        ("nodes", "nodes workers machines", 2, 120, Minutes(share=2.5, ending=0.4, deep=3)),
        ("coordination", "kernel cluster trio replication", 0.5, 240, Minutes(share=1.5, ending=0.4, deep=5)),
    ):
        # Shorter turns end closer to the deadline.
        scale = (turn if run.is_deep else turn / 4) * run.scale
        command = f"tests.simulation {explorers} --scale {scale:g}"
        yield run.program(
            f"sim-{name}", command, minutes, at_least=2, deep_options=f"--seconds {run.count(deep_seconds)}"
        )
    command = f"tests.simulation.transactions --seeds {run.count(240)}"
    yield run.program("sim-transactions", command, Minutes(share=3, ending=0.1, deep=4), at_least=100, cores=1)
    checks = ("mutants", "nodes-mutants", "determinism")
    yield _slice_names(run, "sim-mutants", "tests.simulation", checks, Minutes(share=3.5, ending=0, deep=5))


def _storage(run: Run) -> Iterator[Part]:
    minutes = Minutes(share=3, ending=1.2, deep=6)  # The mutants come after the deadline.
    yield run.program(
        "crash-sim", "tests.crash.simulate", minutes, at_least=5_000, deep_options=f"--seconds {run.count(300)}"
    )
    command = f"tests.crash.kill --points {run.count(300)} --rounds {run.count(150)} --server-rounds {run.count(12)}"
    yield run.program(
        "crash-kill", command, Minutes(share=2.5, ending=0.3, deep=6), at_least=60, needs=(strace_refusal,)
    )
    command = f"tests.crash.flips --every {math.ceil(1 / run.scale)}"
    chosen = run.choose_slice(4)
    if chosen is not None:
        command += f" --share {chosen.number}/{chosen.total}"
    yield replace(
        run.program("bit-flips", command, Minutes(share=2, ending=0, deep=6), at_least=0, clock=None), slice=chosen
    )


def _single_suites(run: Run) -> Iterator[Part]:
    """Yield the suites that have one part each. Those of pytest run whole."""
    yield run.pytest("costs", _COSTS, Minutes(share=8, ending=0.3, deep=6), cores=1)
    command = f"tests.privileges --users {run.count(200)}"
    privileges = run.program("privileges", command, Minutes(share=3.5, ending=0.2, deep=16), at_least=10, cores=1)
    yield replace(privileges, resume_options=("--users-only",))
    command, needs = f"tests.programs --programs {run.count(300)}", (_needs_postgres, _needs_pgbouncer)
    yield run.program("programs", command, Minutes(share=2, ending=0.3, deep=6), at_least=15, cores=1, needs=needs)
    # The long form of the tests plays such schedules on one node too.
    command, minutes = f"tests.isolation --nodes 3 --seeds {run.count(40)}", Minutes(share=0.75, ending=0.1, deep=4)
    yield run.program("isolation", command, minutes, at_least=20, cores=1, needs=(_needs_postgres,))
    yield run.pytest("clients", _CLIENTS, Minutes(share=11, ending=0.5, deep=8), cores=1)
    yield _django_suites(run)
    packages = "tests/packages/installs.py tests/packages/upgrades.py"
    yield run.pytest("packages", packages, Minutes(share=12, ending=0.7, deep=8), cores=1, needs=(_needs_history,))
    yield run.pytest(
        "kubernetes",
        "tests/kubernetes/admission.py",
        Minutes(share=1.5, ending=0.2, deep=1),
        cores=1,
        needs=(_needs_kubernetes, _needs_history),
    )
    yield Part(name="demo-check", arguments=("-m", "demo", "--check"), minutes=3, cores=1)
    # A shorter soak would end before its memory is level, so it has the same length in every run. The first day and
    # the restore take another six minutes.
    yield Part(
        name="soak",
        arguments=("-m", "tests.soak", "--minutes", "14", "--kills", "4", "--light"),
        minutes=20,
        needs=(_needs_history, _needs_pgbouncer, _needs_prometheus),
        last_lines=40,
    )
    # It measures how fast a master is replaced, and uses the same addresses as the chaos rounds.
    scenarios = tuple(scenario.__name__ for scenario in SCENARIOS)
    netns = _slice_names(run, "netns", "tests.netns", scenarios, Minutes(share=4, ending=0, deep=8))
    yield replace(netns, needs=(unavailable,))


def _django_suites(run: Run) -> Part:
    """Return the part with Django's own tests, of which the usual run takes a third."""
    selection, chosen = "tests/clients/django_suite/suites.py", run.choose_slice(len(_DJANGO_SLICES))
    if chosen is not None:
        selection += f" -k '{_DJANGO_SLICES[chosen.number - 1]}'"
    minutes = Minutes(share=5, ending=0.5, deep=14)
    part = run.pytest("django", selection, minutes, cores=1, needs=(_needs_postgres,), options="--timeout 1800")
    return replace(part, slice=chosen)


def _slice_names(run: Run, name: str, module: str, names: tuple[str, ...], minutes: Minutes) -> Part:
    """Return a part whose program takes the names of what it runs. The usual run passes every third."""
    chosen = run.choose_slice(3)
    if chosen is None:
        return Part(name=name, arguments=("-m", module, *names), minutes=minutes.deep)
    arguments = ("-m", module, *names[chosen.number - 1 :: chosen.total])
    return Part(name=name, arguments=arguments, minutes=minutes.share, slice=chosen)


def _needs_postgres() -> str | None:
    return None if glob.glob("/usr/lib/postgresql/*/bin/initdb") else "needs PostgreSQL: apt-get install -y postgresql"


def _needs_pgbouncer() -> str | None:
    return None if find_pgbouncer() else "needs PgBouncer: apt-get install -y pgbouncer"


def _needs_prometheus() -> str | None:
    programs = ("prometheus", "prometheus-alertmanager")
    return None if all(map(shutil.which, programs)) else f"needs Prometheus: apt-get install -y {' '.join(programs)}"


def _needs_sqlsmith() -> str | None:
    return None if shutil.which("sqlsmith") else "needs SQLsmith: apt-get install -y sqlsmith"


def _needs_kubernetes() -> str | None:
    return None if (control_plane.PROGRAMS / "kube-apiserver").exists() else "needs Kubernetes: make nightly-tools"


def _needs_history() -> str | None:
    command = ["sh", "-c", "git rev-parse --is-shallow-repository"]
    is_whole = subprocess.run(command, cwd=ROOT, capture_output=True, check=False).stdout == b"false\n"
    return None if is_whole else "needs git and a clone with the whole history"
