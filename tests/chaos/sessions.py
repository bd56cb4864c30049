"""Sends the statements of the activities that run beside the clients, and waits patiently for their effects."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from harness.processes import Node, polls, tail
from tests.chaos.answers import Answer, HttpClient, NotConnected, Refused, Unknown
from tests.chaos.faults import RECOVERY_TIMEOUT_S
from tests.named_limits import limits

#: The longest wait for anything. A killed node may leave a claim in a repository, which holds up others until it ends.
PATIENCE_S: Final = RECOVERY_TIMEOUT_S + limits.REPOSITORY_CLAIM_S
POLL_S: Final = 0.2

Rows = Sequence[Sequence[Any]]


@dataclass(frozen=True, slots=True)
class Activity:
    """A step that one thread repeats, with a mean pause. It gets a session and the number of the repetition."""

    step: Callable[[Session, int], None]
    pause_s: float
    creates_shards: bool = False


class Session:
    """Sends statements, each to a random node. Errors that no statement should get are added to ``failures``."""

    def __init__(
        self, nodes: Sequence[Node], chance: random.Random, failures: list[str], closed_paths: str = ""
    ) -> None:
        self.nodes, self.chance, self.closed_paths = nodes, chance, closed_paths
        self._failures = failures

    def ask(self, statement: str) -> Answer:
        """Send a statement once, to a node that can be reached if there is one. Raises Refused and Unknown."""
        for node in self.chance.sample(self.nodes, len(self.nodes)):
            try:
                with contextlib.closing(HttpClient(node, self.closed_paths)) as client:
                    return client.ask(statement, ())
            except NotConnected:
                continue
            except Refused as error:
                if str(error).startswith(("InternalError", "TableSchemaIncompatible")):
                    self._failures.append(f"{node.name} answered {statement} with {error}")
                raise
        raise NotConnected("no node is running")

    def read(self, query: str) -> Rows:
        """Return the first answer to a query, or to another statement that can be repeated, that any node gives."""
        return self.wait_for(query, lambda _: True)

    def wait_for(self, query: str, is_expected: Callable[[Any], bool]) -> Rows:
        """Repeat a query until its rows are as expected, and return them. Raises AssertionError."""
        last: object = None
        for _ in polls(PATIENCE_S, interval_s=POLL_S):
            try:
                last = rows = self.ask(query).rows
            except (Refused, Unknown) as error:
                last = error
                has_ended = all(node.process is not None and node.process.poll() is not None for node in self.nodes)
                assert not has_ended, f"{self.nodes[0].name} ended by itself:\n{tail(self.nodes[0].log)}"
            else:
                if is_expected(rows):
                    return rows
        raise AssertionError(f"the answer to {query} stays {last!r}")
