"""Runs every way of writing and the queries of dashboards at once, to find races: ``python -m tests.stress``."""

from __future__ import annotations

import argparse
import random
import shutil
import sys
import tempfile
from functools import partial
from pathlib import Path

from tests.stress.run import run_stress

_FINDINGS_SHOWN_MAX = 6


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.stress", description=__doc__)
    parser.add_argument("--seconds", type=float, default=300, help="start no round after this time (default: 300)")
    parser.add_argument("--nodes", type=int, default=1, help="the number of nodes (default: 1)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="chooses the batches and queries")
    parser.add_argument("--load", type=int, default=1, help="busy processes that compete with the nodes (default: 1)")
    options = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="cratepy-stress-"))
    print(f"seed {options.seed}, logs and data in {directory}", flush=True)
    findings = run_stress(directory, **vars(options), report=partial(print, flush=True))
    if findings:
        print(*findings[:_FINDINGS_SHOWN_MAX], f"FAILED. The logs and data are kept in {directory}", sep="\n\n")
        return 1
    shutil.rmtree(directory)
    print("nothing was found")
    return 0


if __name__ == "__main__":
    sys.exit(main())
