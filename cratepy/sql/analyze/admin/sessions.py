"""Analyzes statements that control the session or the cluster's settings. Their plans contain no query.

The values of SET are folded to literals. Session settings are passed on as written, and the session validates them.
"""

from __future__ import annotations

import re
from typing import Any, Final, assert_never

from cratepy.errors import SQLParseError, UnsupportedFeature
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.cluster.commands import SetClusterSettings
from cratepy.model.cluster.series_placement import check_patterns
from cratepy.model.plan.expressions import Expression, Literal
from cratepy.model.plan.plans import (
    ClosePlan,
    ClusterPlan,
    CommandPlan,
    DeallocatePlan,
    ExecutePlan,
    FetchPlan,
    KillPlan,
    NoOperationPlan,
    PreparePlan,
    ResetPlan,
    ScriptPlan,
    SetPlan,
    TransactionPlan,
)
from cratepy.model.settings.cluster_settings import GROUPED_TARGETS
from cratepy.model.settings.cluster_values import parse_cluster_value
from cratepy.model.settings.declarations import JOBS_LOG_FILTER, JOBS_LOG_PERSISTENT_FILTER
from cratepy.model.settings.session_settings import TRANSACTIONS
from cratepy.model.settings.values import text_value
from cratepy.sql.analyze.admin.constraint_modes import resolve_constraints
from cratepy.sql.analyze.admin.job_filters import check_job_filter
from cratepy.sql.analyze.admin.roles import check_role
from cratepy.sql.analyze.admin.session_values import analyze_session_value
from cratepy.sql.analyze.admin.settings import check_cluster_setting, expand_setting_prefix
from cratepy.sql.analyze.admin.table_locks import plan_table_locks
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to, resolve_type_name
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.analyzed_statements import AnalyzedStatement, wrap_plan
from cratepy.sql.parse import statement_tree, tree
from cratepy.types.data_types import TEXT

_UUID: Final = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}\Z")
_TAGS: Final = {
    "begin": "BEGIN",
    "commit": "COMMIT",
    "rollback": "ROLLBACK",
    "savepoint": "SAVEPOINT",
    "release": "RELEASE",
    "rollback_to": "ROLLBACK",
    "set_snapshot": "SET",
    "defer_constraints": "SET CONSTRAINTS",
    "check_constraints": "SET CONSTRAINTS",
    "set": "SET",
    "set_default": "SET",
}


def analyze_session_statement(context: Context, node: statement_tree.SessionStatement) -> tuple[AnalyzedStatement, str]:
    """Analyze SET, KILL, a transaction or cursor statement or the like, and return it with its command tag."""
    match node:
        case statement_tree.SetStatement():
            return _analyze_set(context, node)
        case statement_tree.ResetStatement():
            return _analyze_reset(node)
        case statement_tree.TransactionStatement():
            if node.isolation not in (None, "read uncommitted") and context.session.settings.get(TRANSACTIONS) != "on":
                context.notices.append(
                    f"isolation level {node.isolation} is not provided: other sessions see each write immediately"
                )
            block = TransactionPlan(
                action=node.action,
                name=node.name,
                is_read_only=node.is_read_only,
                is_chained=node.is_chained,
                isolation=node.isolation,
                constraints=resolve_constraints(context, node),
            )
            return wrap_plan(block, _TAGS[node.action])
        case statement_tree.ScriptNode():
            return wrap_plan(ScriptPlan(texts=node.texts, are_independent=node.are_independent), node.tag)
        case statement_tree.PrepareNode():
            return wrap_plan(
                PreparePlan(
                    name=node.name,
                    types=tuple(resolve_type_name(context, written) for written in node.types),
                    text=node.text,
                ),
                "PREPARE",
            )
        case statement_tree.ExecuteNode():
            a = ExpressionAnalyzer(context, Scope(), clause="EXECUTE")
            return wrap_plan(ExecutePlan(name=node.name, arguments=tuple(map(a.analyze, node.arguments))), "EXECUTE")
        case statement_tree.KillStatement():
            return wrap_plan(_analyze_kill(context, node), "KILL")
        case statement_tree.AlterClusterStatement():
            node_name = None if node.node is None else _node_name(context, node.node)
            return wrap_plan(ClusterPlan(action=node.action, node=node_name), "ALTER")
        case statement_tree.DeallocateStatement() if node.only is not None:
            return wrap_plan(DeallocatePlan(name=None, only=node.only), "DISCARD")
        case statement_tree.DeallocateStatement():
            tag = "DISCARD ALL" if node.discards_session else "DEALLOCATE" if node.name else "DEALLOCATE ALL"
            return wrap_plan(DeallocatePlan(name=node.name, discards_session=node.discards_session), tag)
        case statement_tree.FetchStatement():
            plan = FetchPlan(name=node.name, direction=node.direction, count=node.count, is_move=node.is_move)
            return wrap_plan(plan, "MOVE" if node.is_move else "FETCH")
        case statement_tree.CloseStatement():
            return wrap_plan(ClosePlan(name=node.name), "CLOSE")
        case statement_tree.UnsupportedCopyNode():
            raise UnsupportedFeature(node.reason)
        case statement_tree.NoOperation("LOCK TABLE") if context.enforces_row_locks:
            return wrap_plan(plan_table_locks(context, node.locks), node.tag)
        case statement_tree.NoOperation() if node.refusal and context.has_postgres_profile:
            raise UnsupportedFeature(node.refusal)
        case statement_tree.NoOperation():
            return wrap_plan(NoOperationPlan(rowcount=node.rowcount, notice=node.notice), node.tag)
        case _:
            assert_never(node)


def _analyze_set(context: Context, node: statement_tree.SetStatement) -> tuple[AnalyzedStatement, str]:
    """Analyze SET for the session or the cluster, and return the statement with its command tag."""
    if node.scope.startswith("global"):
        return wrap_plan(CommandPlan(command=_set_global(context, node)), "SET")
    values: list[tuple[str, Expression | None]] = []
    for name, nodes in node.values:
        if nodes is None:
            values.append((name, None))
        elif len(nodes) == 1:
            value = analyze_session_value(context, name, nodes[0])
            if name == "session_authorization" and isinstance(value, Literal):
                check_role(context, text_value(value.value))
            values.append((name, value))
        else:
            joined = ", ".join(text_value(evaluate_constant(context, item)) for item in nodes)
            values.append((name, Literal(joined, TEXT)))
    return wrap_plan(SetPlan(values=tuple(values), is_local=node.scope == "local"), "SET")


def _set_global(context: Context, node: statement_tree.SetStatement) -> SetClusterSettings:
    """Validate and evaluate the settings of SET GLOBAL, and mark the statement as not cacheable."""
    settings: dict[str, SettingValue] = {}
    for name, nodes in node.values:
        if nodes is None:
            check_cluster_setting(name)
            settings[name] = None
            continue
        value = (
            evaluate_constant(context, nodes[0])
            if len(nodes) == 1
            else [evaluate_constant(context, item) for item in nodes]
        )
        for key, part in _flatten_setting(name, value):
            check_cluster_setting(key)
            settings[key] = parse_cluster_value(key, part)
    if (patterns := settings.get(GROUPED_TARGETS)) is not None:
        check_patterns(str(patterns))
    for name, value in settings.items():
        if value is not None and name in (JOBS_LOG_FILTER, JOBS_LOG_PERSISTENT_FILTER):
            check_job_filter(context, name, str(value))
    context.is_cacheable = False
    return SetClusterSettings(settings=settings, is_persistent=node.scope == "global persistent")


def _flatten_setting(name: str, value: Any) -> list[tuple[str, Any]]:
    """Flatten an object value into dotted settings: ``stats = {jobs_log_size = 1}`` is ``stats.jobs_log_size = 1``."""
    if not isinstance(value, dict):
        return [(name, value)]
    return [pair for key, part in value.items() for pair in _flatten_setting(f"{name}.{key}", part)]


def _analyze_reset(node: statement_tree.ResetStatement) -> tuple[AnalyzedStatement, str]:
    """Analyze RESET or RESET GLOBAL, and return the statement with its command tag."""
    if node.is_global:
        assert node.names is not None
        for name in node.names:
            check_cluster_setting(name)
        names = [found for name in node.names for found in expand_setting_prefix(name)]
        return wrap_plan(CommandPlan(command=SetClusterSettings(settings=dict.fromkeys(names))), "RESET")
    return wrap_plan(ResetPlan(name=None if node.names is None else node.names[0]), "RESET")


def _node_name(context: Context, node: tree.Node) -> Expression:
    """Analyze the expression that names a node in ALTER CLUSTER, and cast it to text."""
    return cast_to(context, ExpressionAnalyzer(context, Scope(), clause="ALTER CLUSTER").analyze(node), TEXT)


def _analyze_kill(context: Context, node: statement_tree.KillStatement) -> KillPlan:
    if node.job_id is None:
        return KillPlan(job_id=None)
    a = ExpressionAnalyzer(context, Scope(), clause="KILL")
    job_id = cast_to(context, a.analyze(node.job_id), TEXT)
    if isinstance(job_id, Literal) and not _UUID.match(str(job_id.value)):
        raise SQLParseError(f"Can not parse job ID: '{job_id.value}'")
    return KillPlan(job_id=job_id)
