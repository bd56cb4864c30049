"""Starts three nodes, shows a tour, and keeps them running.

The first tour has an online shop's orders, metrics, logs and traces. The second queries the New York flights of 2013.
"""

from __future__ import annotations

import argparse
import contextlib
import signal
import sys
import tempfile
import time
import urllib.request
from pathlib import Path
from typing import Final
from urllib.parse import urlencode

from cratepy.library.launcher import tail
from demo import flights, live
from demo.printing import print_title
from harness.processes import Cluster
from harness.shop_traces import TracingAgents

DATA_DIRECTORY: Final = Path(".demo")
TOURS: Final = ("agents", "flights")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m demo", description=__doc__)
    parser.add_argument("tour", nargs="?", choices=TOURS, help="by default the first, and both with --check")
    parser.add_argument("--check", action="store_true", help="count the right and wrong answers, and end")
    arguments = parser.parse_args()
    tours = [arguments.tour] if arguments.tour else TOURS if arguments.check else TOURS[:1]
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    # The nodes are on this machine, where a proxy from the environment or the system's settings cannot reach them.
    urllib.request.install_opener(urllib.request.build_opener(urllib.request.ProxyHandler({})))
    DATA_DIRECTORY.mkdir(exist_ok=True)
    try:
        results = [result for tour in tours for result in _run(tour, stays_up=not arguments.check)]
    except KeyboardInterrupt:
        print("\nstopped")
        return 130 if arguments.check else 0
    if arguments.check:
        print(f"{sum(results)} passed, {results.count(False)} failed")
    return 0 if arguments.check and all(results) else 1


def _run(tour: str, *, stays_up: bool) -> list[bool]:
    """Show a tour on a cluster of its own. Return for each check whether it has passed."""
    started = time.perf_counter()
    directory = Path(tempfile.mkdtemp(prefix="nodes-", dir=DATA_DIRECTORY))
    with Cluster(directory, is_temporary=True) as cluster, contextlib.ExitStack() as stack:
        node = cluster.nodes[0]
        print(f"Three nodes formed a cluster in {time.perf_counter() - started:.1f} s. Its console is at {node.url}")
        if tour == "flights":
            results, links = flights.run_tour(cluster, DATA_DIRECTORY / "data"), {"Console": node.url}
        else:
            print("A made-up shop sends line protocol, Prometheus' remote write, and OpenTelemetry's logs and traces …")
            agents = TracingAgents(cluster.nodes)
            agents.start()
            stack.callback(agents.stop)
            results, links = live.run_tour(cluster, agents), _list_live_links(node.url)
        if stays_up:
            _stay(cluster, links | {"psql": f"psql {node.dsn}"})
        return results


def _list_live_links(url: str) -> dict[str, str]:
    return {
        "Services and traces": f"{url}/#services?live=1",
        "Logs": f"{url}/#explore?live=1",
        "Processor usage": f"{url}/#explore?live=1&mode=sql&schema=telegraf&table=cpu",
        "Requests, in PromQL": f"{url}/#explore?live=1&mode=promql&{urlencode({'promql': live.RATES})}",
        "Alerts": f"{url}/#alerts",
        "Grafana's data source": f"Prometheus, at {url}",
    }


def _stay(cluster: Cluster, links: dict[str, str]) -> None:
    """Print where to look, and wait until a node ends or the user interrupts."""
    print_title("The cluster is up", "until you press Ctrl-C")
    for name, link in links.items():
        print(f"   {name:<22} {link}")
    while all(node.process is not None and node.process.poll() is None for node in cluster.nodes):
        time.sleep(0.5)
    print("A node has ended:")
    for node in cluster.nodes:
        if node.process is None or node.process.poll() is not None:
            print(tail(node.log))


if __name__ == "__main__":
    sys.exit(main())
