"""Compares the schedules of some seeds, and counts what they have reached."""

import random
from collections import Counter

from tests.isolation import blocks, migrations, references
from tests.isolation.comparison import compare, shrink
from tests.isolation.schedules import Failure

GENERATORS = {"blocks": blocks.generate, "references": references.generate, "migrations": migrations.generate}


class Search:
    def __init__(self, postgres, cratepy, *, nodes, shrinks=True):
        self._databases = postgres, cratepy
        self._nodes = nodes
        self._shrinks = shrinks
        #: The steps, the waits and each SQLSTATE of the schedules that have passed.
        self.counts = Counter()

    def try_seed(self, kind, seed):
        """Return None, or the description of a difference with the command that repeats it."""
        entries, difference = compare(*self._databases, GENERATORS[kind](random.Random(f"{kind}/{seed}")))
        if difference is None:
            self.counts.update(steps=len(entries), waits=sum(entry.has_waited for entry in entries))
            self.counts.update(entry.outcome.sqlstate for entry in entries if isinstance(entry.outcome, Failure))
            return None
        if self._shrinks:
            difference = shrink(*self._databases, difference)
        command = f"python -m tests.isolation --kinds {kind} --nodes {self._nodes} --seed {seed} --seeds 1"
        return f"{difference}\nFAILED; again: {command}\n"
