"""Takes one cluster through its life, from the previous release to a restore: ``python -m tests.soak``."""

import argparse
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from tests.soak.run import run_soak
from tests.soak.site import Scale
from tests.soak.trends import compare_quarters, describe_caches


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="until the cluster is lost (default: 60)")
    parser.add_argument("--kills", type=int, default=6, help="how often a node crashes and returns (default: 6)")
    parser.add_argument("--light", action="store_true", help="send fewer requests, for a slow or shared machine")
    parser.add_argument("--default-caches", action="store_true", help="keep the sizes of caches that users get")
    options = parser.parse_args()
    # The servers that the run has started are stopped on the way out.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix="cratepy-soak-"))
    print(f"logs and data in {directory}", flush=True)
    scale = Scale(
        seconds=options.minutes * 60,
        kills=options.kills,
        is_light=options.light,
        has_small_caches=not options.default_caches,
    )
    findings, samples = run_soak(directory, scale)
    if len(samples) >= 4:
        print(*describe_caches(samples), sep="\n")
        for trend in compare_quarters(samples):
            print(f"{trend.name:20} {trend.third:8.1f} in the third quarter, {trend.last:8.1f} in the last")
            if not trend.is_flat:
                findings.append(f"{trend.name} has grown.")
    else:
        findings.append("There are too few samples to judge whether a node grows.")
    if findings:
        print(*findings, f"FAILED. The logs and data are kept in {directory}", sep="\n\n")
        return 1
    shutil.rmtree(directory)
    print("nothing was found")
    return 0


if __name__ == "__main__":
    sys.exit(main())
