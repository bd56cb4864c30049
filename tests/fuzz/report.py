"""``python -m tests.fuzz.report``: adds up the reports of several runs, and checks that they took every read path."""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import msgspec

from tests.fuzz.path_counts import READ_PATHS

#: The key of ``Report.counts`` for the statements that were checked.
STATEMENTS = "statements"
#: The key for those among them that name a table whose partitions are cold.
COLD_STATEMENTS = "of them on cold partitions"
SEEDS_SHOWN = 8


class Finding(msgspec.Struct, frozen=True):
    """A failure as it is printed, with the command that repeats it."""

    seed: int
    kind: str
    text: str
    again: str


class Report(msgspec.Struct):
    """What one or more workers or runs have done and found."""

    #: The number of statements, and the outcomes of their comparisons.
    counts: dict[str, int] = {}
    #: For each access path, the number of statements that took it.
    taken: dict[str, int] = {}
    findings: list[Finding] = []

    def __add__(self, other: Report) -> Report:
        return Report(
            dict(Counter(self.counts) + Counter(other.counts)),
            dict(Counter(self.taken) + Counter(other.taken)),
            self.findings + other.findings,
        )

    @staticmethod
    def read(path: Path) -> Report:
        return msgspec.json.decode(path.read_bytes(), type=Report)

    def write(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(msgspec.json.encode(self).decode() + "\n", encoding="utf-8")

    def format_lines(self) -> Iterator[str]:
        """Yield the shortest failure of each kind with the seeds of the others, and then all counts."""
        kinds: dict[str, list[Finding]] = {}
        for finding in sorted(self.findings, key=lambda finding: len(finding.text)):
            kinds.setdefault(finding.kind, []).append(finding)
        for kind, found in kinds.items():
            seeds = ", ".join(str(finding.seed) for finding in found[:SEEDS_SHOWN])
            yield f"\n{len(found)} × {kind} (seeds {seeds})\n{found[0].text}\n  again: {found[0].again}"
        if self.taken:
            yield "\nStatements that took each read path:"
            yield from (f"{self.taken.get(path, 0):9,} {path}" for path in READ_PATHS)
        yield f"{', '.join(f'{count:,} {name}' for name, count in self.counts.items())}; {len(self.findings)} failed"

    def list_shortfalls(self, *, queries_min: int, taken_min: int) -> list[str]:
        """Return a sentence for each way in which the runs did less than they had to."""
        count = self.counts.get(STATEMENTS, 0)
        return [f"Only {count:,} of {queries_min:,} statements ran."] * (count < queries_min) + [
            f"The path {path} was taken {self.taken.get(path, 0)} times, and not {taken_min}."
            for path in READ_PATHS
            if self.taken.get(path, 0) < taken_min
        ]


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.report", description=__doc__)
    parser.add_argument("files", nargs="+", type=Path, help="written by python -m tests.fuzz --report")
    parser.add_argument("--queries-min", type=int, default=0, help="fail if fewer statements ran")
    parser.add_argument("--taken-min", type=int, default=0, help="fail if fewer statements took some read path")
    options = parser.parse_args(arguments)
    present = [path for path in options.files if path.exists()]
    total = sum((Report.read(path) for path in present), Report())
    problems = [f"The report {path} is missing." for path in options.files if path not in present]
    problems += total.list_shortfalls(queries_min=options.queries_min, taken_min=options.taken_min)
    print("\n".join((*total.format_lines(), *problems)))
    return 1 if problems or total.findings else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
