"""Finds out what a rule reads before it is evaluated, because that decides how long it has to wait for late data.

``build_profile`` also decides whether a missed evaluation can be run later. A count over
``time > now() - INTERVAL '1 minute'`` cannot, because it would include later rows. With ``AND time <= now()`` it can.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

import trio

from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.rules import Rule
from cratepy.model.catalog.stored_compatibility import unmark_query
from cratepy.model.cluster.rule_states import NO_GROUP_STATE, NO_RULE_STATE, read_identity
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import CompiledStatement, QueryPlan
from cratepy.model.plan.promql import list_selectors
from cratepy.model.plan.relations import Aggregation, Scan, SeriesEvaluation, WindowCalculation
from cratepy.protocols.decoding.decoded_rows import SERIES_ID
from cratepy.protocols.log_reader.context import is_log_table
from cratepy.sql.analyze.ddl.rules import list_aggregate_columns
from cratepy.sql.analyze.view_binding import walk_syntax
from cratepy.sql.parse import tree
from cratepy.sql.parse.parser import parse
from cratepy.sql.promql.rule_scopes import RuleScope
from cratepy.statements.session.session import Session
from cratepy.support.records import dataclass
from cratepy.telemetry.alerts.expansion import Expansion, expand_query
from cratepy.telemetry.alerts.queries import compile_rule, list_operators, reads_more_than_tables
from cratepy.telemetry.alerts.recorders import Recorder, Recorders

_NOW: Final = r"(?:\bnow\s*\(|\bcurrent_timestamp\b)"
#: The two ends of a window such as ``time > now() - INTERVAL '1 minute' AND time <= now()``.
_WINDOW_START: Final = re.compile(rf"(?:>=?|\bbetween)[\s(]*{_NOW}", re.IGNORECASE)
_WINDOW_END: Final = re.compile(rf"(?:<=?|\band)[\s(]*{_NOW}", re.IGNORECASE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """What follows from a rule's query and the cluster state."""

    rule: Rule
    scope: RuleScope
    #: The other rules that write the metrics which this one reads.
    recorders: tuple[Recorder, ...] = ()
    #: For PromQL, the query without recorded metrics, if there is one.
    expansion: Expansion | None = None
    #: True for SQL that scans a table of metrics once, so that a row depends only on the series with its tags.
    is_single_scan: bool = False
    tables: tuple[RelationName, ...] = ()
    #: The views that a query of SQL names.
    views: tuple[RelationName, ...] = ()
    #: True if one of the tables has the metrics, logs or spans of agents.
    reads_agents: bool = False
    #: True if it has a selector of PromQL, which ignores the samples after the rule's time.
    reads_promql: bool = False
    #: True if a late evaluation finds what a punctual one would have, so that missed ones can be made up for.
    is_repeatable: bool = False
    #: True if it reads nothing, as a heartbeat does.
    is_constant: bool = False
    #: The labels that are counts or the like, and whose changes must not start the time of ``for`` again.
    aggregate_labels: tuple[str, ...] = ()


async def build_profile(
    session: Session, recorders: Recorders, group: RuleGroup, key: str, rule: Rule, last: Profile | None
) -> Profile:
    """Return the profile of a rule. One that does not compile, as while shards recover, keeps its ``last`` one."""
    state = session.services.cluster.state
    profile = Profile(rule=rule, scope=RuleScope(schema="" if group.sources else group.name.schema))
    try:
        profile = await trio.to_thread.run_sync(_read_query, recorders, group, key, rule, state)
        return _read_plan(
            profile, await compile_rule(session, group, rule, profile.scope), session.services.cluster.state
        )
    except Exception:  # The evaluation meets the same error, and reports it for this rule alone.
        if last is not None and last.rule == rule:
            return replace(last, scope=profile.scope, recorders=profile.recorders, expansion=profile.expansion)
        # After a restart, the rule must wait for the tables that it has read before.
        tables = session.services.rule_states.get(group.id, NO_GROUP_STATE).rules.get(key, NO_RULE_STATE).tables
        is_promql = rule.language == "promql"
        return replace(profile, tables=tables, reads_agents=is_promql, reads_promql=is_promql, is_repeatable=is_promql)


def _read_plan(profile: Profile, compiled: CompiledStatement, state: ClusterState) -> Profile:
    """Return the profile with all that follows from the rule's plan."""
    rule = profile.rule
    plan = compiled.plan
    assert isinstance(plan, QueryPlan)
    known = state.tables
    tables = {known[uuid].definition.name: known[uuid].definition for uuid in plan.tables if uuid in known}
    operators = list(list_operators(plan))
    evaluations = [operator for operator in operators if isinstance(operator, SeriesEvaluation)]
    reads_promql = any(True for evaluation in evaluations for _ in list_selectors(evaluation.expression))
    reads_agents = any(
        table.column(SERIES_ID) or table.column("span_id") or is_log_table(table) for table in tables.values()
    )
    if evaluations:
        # The missed evaluations of a SQL rule leave a gap in its series, in which this rule would find nothing.
        is_repeatable = all(recorder.rule.language == "promql" for recorder in profile.recorders)
        is_repeatable &= reads_promql or rule.kind == "recording"
    elif any(isinstance(operator, Aggregation) for operator in operators) or rule.kind == "recording" or rule.for_ms:
        # In a window without an end, a late evaluation would count the later rows too.
        is_repeatable = bool(_WINDOW_START.search(rule.query) and _WINDOW_END.search(rule.query))
    else:
        is_repeatable = bool(_WINDOW_START.search(rule.query))
    scans = sum(isinstance(operator, Scan) for operator in operators)
    mixes_series = any(isinstance(operator, SeriesEvaluation | WindowCalculation) for operator in operators)
    has_series = len(tables) == 1 and all(table.column(SERIES_ID) for table in tables.values())
    measures = {column.name for column in compiled.columns or () if column.type.is_numeric or column.type.is_timestamp}
    return replace(
        profile,
        recorders=profile.recorders if reads_promql or reads_agents else (),
        aggregate_labels=tuple(name for name in profile.aggregate_labels if name in measures),
        tables=tuple(sorted(tables)),
        is_single_scan=has_series and scans == 1 and not mixes_series and not profile.recorders,
        reads_agents=reads_agents,
        reads_promql=reads_promql,
        is_repeatable=is_repeatable,
        is_constant=not (tables or reads_promql or reads_more_than_tables(compiled)),
    )


def _read_query(recorders: Recorders, group: RuleGroup, key: str, rule: Rule, state: ClusterState) -> Profile:
    """Return the part of a profile that needs no plan."""
    named = (recorder for of_metric in recorders.find(group, rule).values() for recorder in of_metric)
    others = tuple(recorder for recorder in named if (recorder.group.id, recorder.key) != (group.id, key))
    if rule.language == "promql":
        scope = recorders.describe_scope(group, rule, read_identity(state).labels)
        return Profile(rule=rule, scope=scope, recorders=others, expansion=expand_query(recorders, group, rule))
    aggregates = list_aggregate_columns(*_parse_with_views(group, rule, state)) if rule.for_ms else ()
    names = _list_names(parse(unmark_query(rule.query))[0].tree, group.options.search_path or ("doc",))
    views = tuple(sorted(name for name in names if str(name) in state.views))
    return Profile(rule=rule, scope=RuleScope(), recorders=others, views=views, aggregate_labels=aggregates)


def _parse_with_views(group: RuleGroup, rule: Rule, state: ClusterState) -> list[object]:
    """Return the syntax trees of a rule of SQL, and of the views that it reads."""
    queries: list[object] = []
    seen: set[RelationName] = set()
    unparsed = [(rule.query, group.options.search_path or ("doc",))]
    while unparsed:
        text, search_path = unparsed.pop()
        queries.append(parse(unmark_query(text))[0].tree)
        names = _list_names(queries[-1], search_path)
        views = (state.views.get(str(name)) for name in names - seen)
        unparsed += [(view.sql, view.search_path or (view.name.schema,)) for view in views if view is not None]
        seen |= names
    return queries


def _list_names(query: object, search_path: tuple[str, ...]) -> set[RelationName]:
    """Return the relations that the names in a syntax tree may stand for."""
    tables = (node.parts for node in walk_syntax(query) if isinstance(node, tree.TableName))
    return {RelationName(schema, parts[-1]) for parts in tables for schema in parts[-2:-1] or search_path}
