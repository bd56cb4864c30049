"""Runs agents, dashboards and all background work together, and kills nodes: ``python -m tests.soak``."""

import argparse
import shutil
import sys
import tempfile
from functools import partial
from pathlib import Path

from tests.soak.run import run_soak
from tests.soak.trends import compare_quarters, describe_caches


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="a node is killed in each sixth (default: 60)")
    parser.add_argument("--default-caches", action="store_true", help="keep the sizes of caches that users get")
    options = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="cratepy-soak-"))
    print(f"logs and data in {directory}", flush=True)
    findings, samples = run_soak(
        directory,
        seconds=options.minutes * 60,
        has_small_caches=not options.default_caches,
        report=partial(print, flush=True),
    )
    if len(samples) >= 4:
        print(*describe_caches(samples), sep="\n")
        for trend in compare_quarters(samples):
            print(f"{trend.name:20} {trend.third:8.1f} in the third quarter, {trend.last:8.1f} in the last")
            if not trend.is_flat:
                findings.append(f"{trend.name} has grown.")
    if findings:
        print(*findings, f"FAILED. The logs and data are kept in {directory}", sep="\n\n")
        return 1
    shutil.rmtree(directory)
    print("nothing was found")
    return 0


if __name__ == "__main__":
    sys.exit(main())
