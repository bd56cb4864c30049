"""Defines the options of the search benchmark."""

from __future__ import annotations

from dataclasses import dataclass

from benchmarks import options


@dataclass(frozen=True, kw_only=True)
class Options(options.Options):
    #: The processor seconds of both versions together after which a query is not repeated again.
    budget_s: float = 0.8
