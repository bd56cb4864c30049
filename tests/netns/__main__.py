"""``python -m tests.netns [scenario …]`` runs scenarios one after another on real nodes in network namespaces.

It needs root, iproute2 and iptables (Debian: apt-get install -y iproute2 iptables). It ends with a line of measurements
and ``N passed, N failed``. On Ctrl-C or SIGTERM it cleans up and exits.
"""

from __future__ import annotations

import statistics
import sys
import tempfile
import time
import traceback
from collections.abc import Sequence
from pathlib import Path

from tests.netns.network import stop_on_signals, unavailable
from tests.netns.scenarios import FIGURES, SCENARIOS


def main(names: Sequence[str]) -> int:
    """Run the named scenarios, or all, and return the exit status."""
    reason = unavailable()
    if reason is not None:
        print(reason)
        return 2
    chosen = [scenario for scenario in SCENARIOS if not names or scenario.__name__ in names]
    if not chosen:
        print("scenarios: " + ", ".join(scenario.__name__ for scenario in SCENARIOS))
        return 2
    stop_on_signals()
    passed, started = 0, time.monotonic()
    for scenario in chosen:
        print(f"{scenario.__name__}: {' '.join((scenario.__doc__ or '').split())}", flush=True)
        with tempfile.TemporaryDirectory(prefix="cratepy-netns-") as directory:
            try:
                outcome = scenario(Path(directory))
            except Exception:  # report the failure and run the next scenario
                traceback.print_exc()
                for log in sorted(Path(directory).glob("*.log")):
                    print(f"--- {log.name}\n" + "".join(log.read_text(errors="replace").splitlines(True)[-15:]))
                print("  FAILED", flush=True)
                continue
        passed += 1
        print(f"  passed: {outcome}", flush=True)
    figures = "".join(
        f"; {what} {statistics.median(seconds):.2f} s, max {max(seconds):.2f} s ({len(seconds)} times)"
        for what, seconds in FIGURES.items()
    )
    print(f"netns: {len(chosen)} scenarios in {time.monotonic() - started:.0f} s{figures}")
    print(f"{passed} passed, {len(chosen) - passed} failed")
    return 0 if passed == len(chosen) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
