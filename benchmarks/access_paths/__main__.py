"""``python -m benchmarks.access_paths [--paths name …]``: measure the access paths of the working tree."""

from __future__ import annotations

import argparse

from benchmarks.access_paths import report
from cratepy.model.settings.access_paths import AccessPath


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.access_paths", description=report.__doc__)
    parser.add_argument("--paths", nargs="+", type=AccessPath, default=list(AccessPath), help="(default: all)")
    parser.add_argument("--turns", type=int, default=report.TURNS, help="how often each setting is measured")
    arguments = parser.parse_args()
    claims = report.run(arguments.paths, turns=arguments.turns)
    missed = [claim.name for claim in claims if not claim.is_met]
    print(f"\nPaths that save less than a fifth: {', '.join(missed) or 'none'}")


if __name__ == "__main__":
    main()
