"""Formats the report of a nightly run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from tests.nightly.parts import Part
from tests.nightly.results import Result, Status
from tests.shares import Share

_REPEATS_SHOWN_MAX: Final = 20
_NOTE_LENGTH_MAX: Final = 400
_WAITING: Final = "waiting"


def format_report(title: str, directory: Path, attempts: Mapping[Part, Sequence[Result]]) -> str:
    """Return a line for each part, then each part's figures and failures, and then the totals."""
    lines = [title, f"Logs: {directory}", "", f"{'part':23}{'result':13}{'minutes':>7}  {'commit':11}seed"]
    for part, results in attempts.items():
        if results:
            last, seed = results[-1], "" if part.seed is None else part.seed
            lines.append(f"{part.name:23}{last.status.value:13}{last.seconds / 60:7.1f}  {last.commit:11}{seed}")
        else:
            lines.append(f"{part.name:23}{_WAITING}")
    for part, results in attempts.items():
        if details := list(_describe(results)):
            if part.slice is not None:
                details.insert(0, _describe_slice(part.slice))
            lines += ["", f"{part.name}: {results[-1].status.value}", *(f"  {line}" for line in details)]
    counts = Counter(results[-1].status.value.lower() if results else _WAITING for results in attempts.values())
    totals = ", ".join(f"{count} {status}" for status, count in ({"passed": 0, "failed": 0} | counts).items())
    minutes = sum(results[-1].seconds for results in attempts.values() if results) / 60
    return "\n".join([*(line.rstrip() for line in lines), "", f"{totals}; {minutes:.0f} minutes in all parts"])


def _describe_slice(chosen: Share) -> str:
    return f"slice {chosen.number} of {chosen.total}; runs with the following seeds take the others"


def _describe(results: Sequence[Result]) -> Iterator[str]:
    """Describe the last attempt and the earlier failures, since a race that does not recur is still a fault."""
    for result in reversed(results):
        if result is results[-1]:
            yield from (note[:_NOTE_LENGTH_MAX] for note in result.notes)
        if result.status is Status.FAILED:
            yield f"{'failed' if result is results[-1] else 'failed earlier'} at {result.commit}, see {result.log}"
            *single, whole = result.repeats
            yield from (f"  again: {command}" for command in single[:_REPEATS_SHOWN_MAX])
            if len(single) > _REPEATS_SHOWN_MAX:
                yield f"  and {len(single) - _REPEATS_SHOWN_MAX} more"
            yield f"  the whole part: {whole}"
