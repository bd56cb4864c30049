"""Makes the query of an alerting or recording rule mean what it means inside Prometheus.

There, a rule sees the series that other rules have recorded. Here they may be in other schemas, which
``choose_schemas`` adds.

There, a rule also never sees the *external labels*, such as ``cluster``, which remote write adds to every series. Here
``sum by (job) (used) > size`` would match ``{job}`` against ``{job, cluster}`` and find no pairs, so
``match_without_external_labels`` removes ``cluster`` from the right operand.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from cratepy.errors import SQLParseError
from cratepy.model.catalog.rules import METRICS_SCHEMA
from cratepy.model.plan import promql
from cratepy.model.plan.promql import FunctionCall, Node, Operation, Selector, SeriesAggregate, String
from cratepy.sql.promql.precedence import list_names
from cratepy.support.decoders import make_json_decoder

#: The aggregations that return some of their series unchanged.
_SELECTING: Final = ("topk", "bottomk", "limitk", "limit_ratio")
_ABSENT: Final = ("absent", "absent_over_time")


class RuleScope(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the compiler has to know about a rule. It gets this as JSON, in an internal option of ``promql``."""

    #: The rule's schema, if it names no sources.
    schema: str = ""
    #: For each recorded metric, the schemas that have it and are not among the sources.
    recorded_in: dict[str, tuple[str, ...]] = {}
    external_labels: dict[str, str] = {}
    #: For each of those labels, the recorded metrics that lack it.
    recorded_without: dict[str, tuple[str, ...]] = {}


def read_scope(text: str) -> RuleScope:
    """Return the scope in the option of a call. Without one, it changes nothing. Raises SQLParseError."""
    try:
        scope: RuleScope = make_json_decoder(RuleScope).decode(text or "{}")
    except msgspec.DecodeError as error:
        raise SQLParseError(f"The internal option for rules is invalid: {error}") from None
    return scope


def choose_schemas(selector: Selector, sources: tuple[str, ...], scope: RuleScope) -> tuple[str, ...]:
    """Return the schemas that a selector reads. Only one that names a recorded metric reads more than the sources."""
    if not scope.recorded_in:
        return sources
    others = [schema for name in list_names(selector.matchers) or () for schema in scope.recorded_in.get(name, ())]
    return tuple(dict.fromkeys([*(sources or (METRICS_SCHEMA,)), *others])) if others else sources


def match_without_external_labels(node: Node, scope: RuleScope) -> Node:
    """Return the expression in which an operand loses an external label if the other operand cannot have it.

    Only the declared value is removed, so the series of other clusters still stay apart.
    """
    operands = tuple(match_without_external_labels(operand, scope) for operand in promql.operands_of(node))
    node = promql.with_operands(node, operands)
    if not isinstance(node, Operation):
        return node
    for name, value in scope.external_labels.items():
        if not _compares_label(node, name):
            continue
        left_lacks, right_lacks = (lacks_label(side, name, scope.recorded_without.get(name, ())) for side in operands)
        if left_lacks and not right_lacks:
            node = replace(node, right=_remove_label(node.right, name, value))
        elif right_lacks and not left_lacks:
            node = replace(node, left=_remove_label(node.left, name, value))
    return node


def lacks_label(node: Node, name: str, metrics_without: tuple[str, ...]) -> bool:
    """Return True if the result of an expression lacks an external label that all scraped series have."""
    match node:
        case Selector():
            return node.metric in metrics_without
        # The label is listed in "without (…)", or is not listed in "by (…)".
        case SeriesAggregate() if node.name not in _SELECTING and (name in node.labels) == node.is_without:
            return True
        case FunctionCall() if node.name in _ABSENT:
            return String(name) not in node.arguments[1::2]
        case FunctionCall("label_replace" | "label_join") if node.arguments[1] == String(name):
            return node.arguments[2] == String("") and node.name == "label_replace"
        case Operation() if _has_two_vectors(node):
            left_lacks = lacks_label(node.left, name, metrics_without)
            right_lacks = lacks_label(node.right, name, metrics_without)
            if _compares_label(node, name):
                return left_lacks or right_lacks
            if node.operator in ("and", "or", "unless"):
                return left_lacks
            if node.group is None:
                return True
            takes_from_left = (node.group == "left") != (name in node.included)
            return left_lacks if takes_from_left else right_lacks
    operands = (operand for operand in promql.operands_of(node) if promql.type_of(operand) != promql.SCALAR)
    return all(lacks_label(operand, name, metrics_without) for operand in operands)


def _has_two_vectors(node: Operation) -> bool:
    return promql.type_of(node.left) == promql.type_of(node.right) == promql.VECTOR


def _compares_label(node: Operation, name: str) -> bool:
    """Return True if an operator matches series by a label, and is meant to find pairs."""
    if not _has_two_vectors(node) or (name in node.labels) != node.is_on:
        return False
    # In "up == 0 or absent(up)", no series has a partner, and the alerts keep their labels.
    calls = [side.name for side in (node.left, node.right) if isinstance(side, FunctionCall)]
    return node.operator != "or" or not any(call in (*_ABSENT, "vector") for call in calls)


def _remove_label(node: Node, name: str, value: str) -> Node:
    pattern = "".join(f"\\x{{{ord(character):x}}}" for character in value)
    return FunctionCall("label_replace", (node, String(name), String(""), String(name), String(pattern)), promql.VECTOR)
