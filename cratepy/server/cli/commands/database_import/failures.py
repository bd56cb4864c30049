"""Keeps the failure of one table, view or role from ending an import. Only an outage of either database ends it."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import NamedTuple

from cratepy.server.cli.commands.client import RequestFailed


class CannotContinue(RequestFailed):
    """The whole import has to end, although both databases answer."""


class Subject(NamedTuple):
    """What has failed, such as ``("table", RelationName("shop", "orders"))``."""

    kind: str
    name: object


class Failures:
    """The reasons why parts of an import have failed. ``checks`` raise RequestFailed if a database is unavailable."""

    def __init__(self, *checks: Callable[[], object]) -> None:
        self.checks = list(checks)
        self.reasons: dict[Subject, str] = {}

    def add(self, kind: str, name: object, reason: str) -> None:
        self.reasons[Subject(kind, name)] = reason

    def has(self, kind: str, name: object) -> bool:
        return Subject(kind, name) in self.reasons

    @contextlib.contextmanager
    def isolate(self, kind: str, name: object) -> Iterator[None]:
        """Record any error of the block as the failure of one subject, unless a database no longer answers.

        The error itself cannot tell: a value can cause an internal error, or make a server close the connection.
        """
        try:
            yield
        except CannotContinue:
            raise
        except Exception as error:  # It is printed at the end, and sets the exit status.
            reason = str(error) if isinstance(error, RequestFailed) else f"{type(error).__name__}: {error}"
            try:
                for check in self.checks:
                    check()
            except RequestFailed as outage:
                raise CannotContinue(reason if isinstance(error, RequestFailed) else str(outage)) from error
            self.add(kind, name, reason)

    def format(self) -> list[str]:
        return [f"{kind} {name}: {reason}" for (kind, name), reason in self.reasons.items()]
