"""Looks for races between threads, and for clients that fill or overload a node: ``python -m tests.stress``."""

from __future__ import annotations

import argparse
import math
import random
import shutil
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path

from tests.nightly.progress import report_progress
from tests.stress.connections import run_crowds
from tests.stress.crowds import Crowd, list_crowds
from tests.stress.overload import run_overload
from tests.stress.run import run_stress

_FINDINGS_SHOWN_MAX = 6


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.stress", description=__doc__)
    parser.add_argument("--seconds", type=float, default=300, help="start no round after this time (default: 300)")
    parser.add_argument("--nodes", type=int, default=1, help="the number of nodes (default: 1)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="chooses the batches and queries")
    parser.add_argument("--load", type=int, default=1, help="busy processes that compete with the nodes (default: 1)")
    parser.add_argument("--only", choices=("races", "connections", "overload"), help="run one of the three parts")
    parser.add_argument("--overload-seconds", type=float, default=30, help="how long the overload lasts (default: 30)")
    parser.add_argument("--crowds", default="", help="send only the crowds of connections whose names contain this")
    parser.add_argument("--sample", type=int, help="send only this many crowds, which the seed chooses")
    parser.add_argument("--crowd-seconds", type=float, default=math.inf, help="send no further crowd after this time")
    parser.add_argument("--commit", help="send the crowds to a node of this commit")
    options = parser.parse_args()
    directory, report = Path(tempfile.mkdtemp(prefix="cratepy-stress-")), partial(print, flush=True)
    report(f"seed {options.seed}, logs and data in {directory}")
    findings = []
    if options.only in (None, "races"):
        sizes = {name: getattr(options, name) for name in ("nodes", "seconds", "seed", "load")}
        findings += run_stress(directory, **sizes, report=report)
    if options.only in (None, "connections") and not findings:
        crowds = [one for one in list_crowds(is_mixed=False) if options.crowds in one.name]
        if options.sample is not None:
            crowds = random.Random(options.seed).sample(crowds, min(options.sample, len(crowds)))
        (directory / "connections").mkdir()
        in_time = _take_until(crowds, deadline=time.monotonic() + options.crowd_seconds)
        findings += run_crowds(directory / "connections", in_time, commit=options.commit, report=report)
    if options.only in (None, "overload") and not findings:
        (directory / "overload").mkdir()
        findings += run_overload(
            directory / "overload", seconds=options.overload_seconds, seed=options.seed, report=report
        )
    if findings:
        print(*findings[:_FINDINGS_SHOWN_MAX], f"FAILED. The logs and data are kept in {directory}", sep="\n\n")
        return 1
    shutil.rmtree(directory)
    print("nothing was found")
    return 0


def _take_until(crowds: Iterable[Crowd], *, deadline: float) -> Iterator[Crowd]:
    """Yield the crowds until one ends after the deadline, and then print how many were sent."""
    sent = 0
    for crowd in crowds:
        yield crowd
        sent += 1
        if time.monotonic() > deadline:
            break
    report_progress(sent, "crowds")


if __name__ == "__main__":
    sys.exit(main())
