"""Keeps the results of histories in a directory, so that shares and resumed runs add up, and reports them.

Each process appends a line of JSON for each history to a file of its own. The latest line of a history counts.
"""

from __future__ import annotations

import json
import os
import time
from collections import Counter, defaultdict
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from tests.simulation.database import pairs
from tests.simulation.database.history import History
from tests.simulation.database.scripts import format_script

_SEEDS_SHOWN: Final = 8
_RAREST_SHOWN: Final = 3


@dataclass(frozen=True, kw_only=True)
class Result:
    """The outcome of one history."""

    seed: int
    nodes: int
    #: The number of steps that were asked for, and of those that ran.
    length: int
    steps: int
    cpu_s: float
    ended_at: float
    #: The signature of the failure, or "".
    failure: str
    pairs: list[str]


class Results:
    """The results in one directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        directory.mkdir(parents=True, exist_ok=True)

    def read(self) -> dict[tuple[int, int, int], Result]:
        """Return the latest result of each history, by its seed, nodes and length."""
        texts = (path.read_text() for path in self.directory.glob("results-*.jsonl"))
        # A process that was killed may have left half a line.
        found = [Result(**json.loads(line)) for text in texts for line in text.split("\n")[:-1]]
        return {(one.seed, one.nodes, one.length): one for one in sorted(found, key=lambda one: one.ended_at)}

    def count_pairs(self) -> Counter[str]:
        """Return for each pair of steps the number of histories that have passed with it."""
        return Counter(pair for result in self.read().values() for pair in result.pairs)

    def add(self, history: History, *, length: int, cpu_s: float) -> None:
        result = Result(
            seed=history.setup.seed,
            nodes=history.setup.nodes,
            length=length,
            steps=len(history.steps),
            cpu_s=round(cpu_s, 3),
            ended_at=time.time(),
            failure=history.signature,
            pairs=[] if history.failure else list(pairs.count_pairs(history.touches)),
        )
        with (self.directory / f"results-{os.getpid()}.jsonl").open("a") as file:
            file.write(json.dumps(asdict(result)) + "\n")

    def write_script(self, history: History) -> Path:
        """Write the script of a failed history, with its failure as a comment, and return its path."""
        path = self.directory / f"seed-{history.setup.seed}.txt"
        comment = "".join(f"# {line}\n" for line in f"{type(history.failure).__name__}: {history.failure}".split("\n"))
        path.write_text(comment + format_script(history.setup, history.steps))
        return path

    def report(self, *, requires_pairs: bool) -> bool:
        """Print the failures by their signatures, and the pairs that never met. Return True if the run has passed."""
        results = list(self.read().values())
        failures = defaultdict(list)
        for result in results:
            if result.failure:
                failures[result.failure].append(result.seed)
        for signature, seeds in sorted(failures.items(), key=lambda one: -len(one[1])):
            print(
                f"{len(seeds)} × {signature}\n    {self.directory}/seed-N.txt for N in {sorted(seeds)[:_SEEDS_SHOWN]}"
            )
        are_pairs_met = self._report_pairs(self.count_pairs())
        for nodes in sorted({result.nodes for result in results}):
            some = [result for result in results if result.nodes == nodes]
            steps, cpu_s = sum(one.steps for one in some), sum(one.cpu_s for one in some) / len(some)
            print(f"{len(some)} histories with nodes={nodes}: {steps} steps, {cpu_s:.2f} s of CPU for each history")
        failed = sum(map(len, failures.values()))
        print(f"{len(results) - failed} passed, {failed} failed")
        return bool(results) and not failed and (are_pairs_met or not requires_pairs)

    def _report_pairs(self, counts: Counter[str]) -> bool:
        possible, unmet = pairs.list_possible_pairs(), pairs.find_unmet_pairs(counts)
        path = self.directory / "pairs.txt"
        path.write_text("".join(f"{counts[pair]:6} {pair}\n" for pair in sorted(possible, key=counts.__getitem__)))
        for pair in (excluded := pairs.find_wrongly_excluded_pairs(counts)):
            print(f"{pair} has met, although it is listed in CANNOT_MEET")
        shown = f": {', '.join(unmet[:_RAREST_SHOWN])}" if unmet else ""
        print(f"{len(possible) - len(unmet)} of {len(possible)} pairs have met, {len(unmet)} never{shown} (see {path})")
        return not unmet and not excluded
