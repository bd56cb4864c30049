"""Provides a cached property for values whose computation may wait for a repository."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar

_T = TypeVar("_T")


class LazyAttribute(Generic[_T]):
    """Like ``functools.cached_property``, which in Python 3.11 holds one lock for all instances while it computes.

    Two threads may both compute the value.
    """

    def __init__(self, compute: Callable[[Any], _T]) -> None:
        self._compute = compute
        self.__doc__ = compute.__doc__

    def __get__(self, instance: object, _owner: type | None = None) -> _T:
        if instance is None:
            raise AttributeError(self._compute.__name__)
        value = vars(instance)[self._compute.__name__] = self._compute(instance)
        return value
