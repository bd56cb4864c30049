"""Lets several workers race for the same names."""

import threading
from concurrent.futures import ThreadPoolExecutor

WORKERS = 4
NAMES = ("a", "b", "c", "d", "e")


def race(work):
    """Call ``work`` with each name from all workers at once, and return the results."""
    together = threading.Barrier(WORKERS)

    def start(name):
        together.wait()
        return work(name)

    with ThreadPoolExecutor(WORKERS) as pool:
        return [result for name in NAMES for result in list(pool.map(start, [name] * WORKERS))]
