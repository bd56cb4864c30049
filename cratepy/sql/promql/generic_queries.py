"""Replaces the label values, patterns and metric names of a query with parameters, so that many queries share a plan.

``node_load1{job="api"}`` has the *generic form* ``$2 { job = $1 }``, with the value ``api`` and the metric
``node_load1``.

A query is valid if its generic form is, so only that form is parsed, once for all of its queries. What decides the
shape of a plan stays in the text: an empty value, a pattern that matches one, and a pattern that lists several values.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Final

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.functions.promql.aggregations import AGGREGATIONS
from cratepy.functions.promql.matchers import list_values, matches_empty_string
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher, Node
from cratepy.resources.caches import Cache, CacheName
from cratepy.sql.promql.parser import parse_query
from cratepy.sql.promql.tokens import GROUPINGS, MATCH_OPERATORS, decode_string, split_tokens
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class GenericQuery:
    """A valid query, with ``$1`` and so on for its ``values`` and then for its ``metrics``."""

    tree: Node
    text: str
    #: The text in which the metrics have their own names.
    text_with_names: str
    values: tuple[str, ...] = ()
    metrics: tuple[str, ...] = ()


_GENERIC: Final[Cache[str, GenericQuery]] = Cache(CacheName.PROMQL_QUERIES, limits.PROMQL_PARSED_CHARS_MAX)


def generalize_query(query: str) -> GenericQuery:
    """Check a query, and return its generic form. Raises the errors of :func:`parse_query`."""
    return _GENERIC.get_or_build(query, lambda: (_generalize(query), 3 * len(query) + 200))


def _generalize(query: str) -> GenericQuery:
    tokens = split_tokens(query)
    # An error has to quote the query as it was written.
    with contextlib.suppress(CrateError):
        written, values = _extract_values(tokens)
        with_names, metrics = " ".join(written), list[str]()
        for index in _find_metrics(tokens):
            metrics.append(written[index])
            written[index] = f"${len(values) + len(metrics)}"
        if len(with_names) <= limits.PLAN_CACHE_TEXT_CHARS_MAX and all(kind != "parameter" for kind, _ in tokens):
            tree = parse_query(text := " ".join(written), len(values) + len(metrics))
            return GenericQuery(
                tree=tree, text=text, text_with_names=with_names, values=tuple(values), metrics=tuple(metrics)
            )
    return GenericQuery(tree=parse_query(query), text=query, text_with_names=query)


def _extract_values(tokens: list[tuple[str, str]]) -> tuple[list[str], list[str]]:
    """Return the tokens with parameters in the place of the matchers' values, and those values."""
    written, values = [token for _, token in tokens], list[str]()
    # The labels of the result of ``absent`` come from ``=`` alone.
    has_absent = "absent" in written or "absent_over_time" in written
    for index, (kind, token) in enumerate(tokens[2:], 2):
        (label_kind, label), operator = tokens[index - 2], written[index - 1]
        if kind != "string" or operator not in MATCH_OPERATORS or not (value := decode_string(token)):
            continue
        if (decode_string(label) if label_kind == "string" else label) == NAME_LABEL:
            continue
        if "~" in operator and matches_empty_string(value):
            continue
        if operator == "=~" and (listed := list_values(LabelMatcher(label, operator, value))) is not None:
            if len(listed) > 1 or has_absent:
                continue
            written[index - 1], value = "=", listed[0]
        values.append(value)
        written[index] = f"${len(values)}"
    return written, values


def _find_metrics(tokens: list[tuple[str, str]]) -> Iterator[int]:
    """Yield the indexes of the names of metrics. Those without an underscore or a colon could be keywords."""
    previous, closing = "", ""
    for index, ((kind, token), (_, following)) in enumerate(zip(tokens, [*tokens[1:], ("", "")], strict=False)):
        word = token.lower()
        # Label matchers, ranges and lists such as "by (a_b)" contain no metrics, so skip to their closing bracket.
        if closing:
            closing = "" if token == closing else closing
        elif token in ("{", "[") or (token == "(" and previous in GROUPINGS):
            closing = {"{": "}", "[": "]", "(": ")"}[token]
        elif kind == "word" and ("_" in token or ":" in token) and following != "(":
            if word not in GROUPINGS and word not in AGGREGATIONS:
                yield index
        previous = word
