"""Analyzes CREATE, ALTER and DROP SNAPSHOT POLICY."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final, assert_never

from cratepy.errors import InvalidSnapshotName, RepositoryUnknown, SQLParseError
from cratepy.model.catalog.names import AUDIT_LOG
from cratepy.model.catalog.retention import parse_age_ms
from cratepy.model.cluster.commands import AlterSnapshotPolicy, Command, CreateSnapshotPolicy, DropSnapshotPolicy
from cratepy.model.cluster.snapshot_policies import PolicyOptions, PolicyTable, SnapshotPolicy
from cratepy.model.plan.plans import CommandPlan
from cratepy.model.settings.values import boolean_value, integer_value, text_value
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.analyze.expression.partition_clause import partition_uuid, partition_values
from cratepy.sql.analyzed_statements import AnalyzedDirect, AnalyzedStatement
from cratepy.sql.parse import statement_tree, tree

#: The length of a policy's name, which is part of its snapshots' names.
SNAPSHOT_POLICY_NAME_CHARS_MAX: Final = 64

_NAME: Final = re.compile(rf"[a-z0-9][a-z0-9_-]{{0,{SNAPSHOT_POLICY_NAME_CHARS_MAX - 1}}}")
#: The length of an option's value.
_OPTION_CHARS_MAX: Final = 1_000


def analyze_policy_statement(
    context: Context, node: statement_tree.SnapshotPolicyStatement
) -> tuple[AnalyzedStatement, str]:
    """Analyze a statement on a snapshot policy, and return it with its command tag."""
    context.is_cacheable = False
    command: Command
    match node:
        case statement_tree.CreateSnapshotPolicyNode():
            command, tag = _create(context, node), "CREATE"
        case statement_tree.AlterSnapshotPolicyNode():
            command, tag = _alter(context, node), "ALTER"
        case statement_tree.DropSnapshotPolicyNode():
            command, tag = DropSnapshotPolicy(name=node.name, if_exists=node.if_exists), "DROP"
        case _:
            assert_never(node)
    return AnalyzedDirect(plan=CommandPlan(command=command), columns=None, tag=tag), tag


def _create(context: Context, node: statement_tree.CreateSnapshotPolicyNode) -> CreateSnapshotPolicy:
    """Analyze CREATE SNAPSHOT POLICY. The first snapshot is due at once."""
    if not _NAME.fullmatch(node.name):
        raise InvalidSnapshotName(
            f"Invalid snapshot policy name [{node.name}], must have 1 to {SNAPSHOT_POLICY_NAME_CHARS_MAX} "
            "lowercase letters, digits, '_' or '-', and start with a letter or digit"
        )
    if node.repository not in context.catalog.state.repositories:
        raise RepositoryUnknown(f"[{node.repository}] missing")
    options = _parse_options(context, node.options)
    options.validate()
    policy = SnapshotPolicy(
        id=context.new_uuid(),
        name=node.name,
        owner=context.session.user,
        repository=node.repository,
        tables=None if node.tables is None else tuple(_resolve_table(context, table, options) for table in node.tables),
        options=options,
    )
    return CreateSnapshotPolicy(policy=policy, if_not_exists=node.if_not_exists)


def _resolve_table(context: Context, reference: statement_tree.TableReference, options: PolicyOptions) -> PolicyTable:
    table = context.catalog.table(reference.name, "CREATE SNAPSHOT")
    if not table.is_permanent and table.name != AUDIT_LOG:
        raise SQLParseError(f"A snapshot policy cannot save the temporary table '{table.name.name}'")
    if not reference.partition:
        return PolicyTable(table.name)
    if not options.ignore_unavailable:
        partition_uuid(context, table, reference.partition)
    return PolicyTable(table.name, partition_values(context, table, reference.partition))


def _alter(context: Context, node: statement_tree.AlterSnapshotPolicyNode) -> AlterSnapshotPolicy:
    _check_names(node.resets)
    return AlterSnapshotPolicy(
        name=node.name,
        options=_parse_options(context, node.options),
        changed=(*(name for name, _ in node.options), *node.resets),
        requests_run=node.requests_run,
    )


def _check_names(names: Iterable[str]) -> None:
    for name in names:
        if name not in PolicyOptions.__struct_fields__:
            raise SQLParseError(f"Setting '{name}' is not supported")


def _parse_options(context: Context, written: tuple[tuple[str, tree.Node], ...]) -> PolicyOptions:
    """Evaluate the options. Those that are not written have their defaults."""
    _check_names(name for name, _ in written)
    if len(dict(written)) < len(written):
        raise SQLParseError("A setting of a snapshot policy can be given only once")
    return PolicyOptions(**{name: _parse_option(name, evaluate_constant(context, node)) for name, node in written})


def _parse_option(name: str, value: object) -> Any:
    if value is None:
        raise SQLParseError(f"Setting '{name}' must not be NULL")
    text = text_value(value)
    if len(text) > _OPTION_CHARS_MAX:
        raise SQLParseError(f"Setting '{name}' must not be longer than {_OPTION_CHARS_MAX} characters")
    if name in ("enabled", "ignore_unavailable"):
        return boolean_value(value)
    if name == "keep_count":
        return integer_value(name, text, minimum=1)  # As text, so that a fraction or a boolean is refused.
    if name in ("keep_for", "verify_interval"):
        parse_age_ms(name, text)
    return text
