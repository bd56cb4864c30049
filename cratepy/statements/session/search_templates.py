"""Fills the words of a search into the plan of a template.

The words are parameters while the template is planned, so no decision of the optimizer depends on them. They become
literals before the plan runs, because the indexes of a scan look for literal terms.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import asdict, replace

from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import Literal, Parameter
from cratepy.model.plan.plans import QueryPlan
from cratepy.resources.caches import Cache, CacheName
from cratepy.resources.work_budget import spend_steps
from cratepy.sql.search_words import SearchWords
from cratepy.types.data_types import DataType

#: The searches whose plans are kept with their words, so that a repeated one finds its bound programs again.
FILLED_SEARCHES_MAX: Final = 512

#: The fields or indexes of a part of a plan that lead to words, each with the same for what it holds.
_Paths = dict[Any, "_Paths"]


class FilledSearch(NamedTuple):
    """A plan with the strings that were filled into it. The plan is None if the texts do not fit the template."""

    plan: QueryPlan | None
    strings: Sequence[str] = ()


_FILLED: Final[Cache[tuple[Any, ...], FilledSearch]] = Cache(CacheName.PLAN_DETAILS, FILLED_SEARCHES_MAX)


def fill_search(plan: QueryPlan, words: SearchWords, texts: Mapping[int, str]) -> FilledSearch:
    """Return a template's plan for these texts of its searches. Raises InvalidSearch and NeedsWorkerThread."""
    key = (words, *texts.values())
    filled = _FILLED.get(key, plan)
    if filled is not None:
        return filled
    strings = words.spell_other(texts)
    if strings is None:
        return _FILLED.put(key, FilledSearch(None), plan)
    paths = derive(plan, _find_paths, words)
    by_parameter = dict(zip(words.parameters, strings, strict=True))
    return _FILLED.put(key, FilledSearch(_fill(plan, paths or {}, by_parameter), strings), plan)


def _find_paths(node: Any, words: SearchWords) -> _Paths | None:
    """Return the paths from a part of a plan to the parameters for the words, or None if it has none of them."""
    if isinstance(node, Parameter):
        return {} if node.index in words.parameters else None
    if not isinstance(node, tuple | msgspec.Struct) or isinstance(node, DataType | Literal):
        return None
    spend_steps(1)
    parts = enumerate(node) if isinstance(node, tuple) else asdict(node).items()
    paths = {key: _find_paths(part, words) for key, part in parts}
    return {key: below for key, below in paths.items() if below is not None} or None


def _fill(node: Any, paths: _Paths, strings: Mapping[int, str]) -> Any:
    """Copy a part of a plan along the paths, and put literals at their ends. Everything else is shared."""
    if isinstance(node, Parameter):
        return Literal(strings[node.index], node.type)
    if isinstance(node, tuple):
        return tuple([_fill(part, paths[at], strings) if at in paths else part for at, part in enumerate(node)])
    return replace(node, **{name: _fill(getattr(node, name), below, strings) for name, below in paths.items()})
