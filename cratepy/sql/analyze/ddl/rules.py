"""Analyzes the statements for groups of rules and for receivers. A single alert is a group of one rule.

As in Prometheus, a *rule* is a query that runs at an interval, and either raises alerts or records series. A *receiver*
is an Alertmanager or webhook that gets the alerts. In a SQL rule such as ``SELECT host, count(*) AS value …``, the
column ``value`` is the number and the others are labels. Start at ``analyze_rule_statement``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import CrateError, ResourceUnknown, SQLParseError, UnsupportedFeature
from cratepy.functions.registry import is_aggregate
from cratepy.functions.templates.template import parse_template
from cratepy.model.catalog.catalog_objects import CatalogObject, Receiver, RuleGroup
from cratepy.model.catalog.names import SUPERUSER, RelationName, check_relation_name
from cratepy.model.catalog.roles import has_owner
from cratepy.model.catalog.rules import VALUE_COLUMN, GroupOptions, Rule
from cratepy.model.catalog.stored_compatibility import is_postgres_sql
from cratepy.model.catalog.temporary_schemas import PG_TEMP, is_temporary
from cratepy.model.cluster.commands import DropObjects, PutObjects
from cratepy.model.cluster.rule_states import index_receivers, lacks_receiver, may_see_definitions, reads_all_of_owner
from cratepy.model.plan.plans import CommandPlan, Plan, ReceiverTestPlan
from cratepy.model.plan.promql import list_selectors, type_of
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.rule_options import (
    ALERT_FIELDS,
    GROUP_FIELDS,
    RECEIVER_FIELDS,
    check_certificates,
    find_field,
    read_options,
)
from cratepy.sql.analyze.expression.stored_expressions import to_stored_query
from cratepy.sql.analyze.query.queries import analyze_query
from cratepy.sql.analyze.view_binding import walk_syntax
from cratepy.sql.parse import tree
from cratepy.sql.parse.statement_tree import RuleNode, RuleStatement
from cratepy.sql.promql.line_sources import find_measurements
from cratepy.sql.promql.parser import parse_query
from cratepy.sql.promql.precedence import list_untrusted
from cratepy.sql.promql.sources import check_may_read, describe_untrusted

#: The rules and the encoded size of a group. They are in the cluster state.
GROUP_RULES_MAX: Final = 1_000
RULE_GROUP_BYTES_MAX: Final = 1 * limits.MIB

_AGGREGATES: Final = ("count", "sum", "avg", "min", "max")


def analyze_rule_statement(context: Context, node: RuleStatement) -> Plan:
    """Return the plan of CREATE, ALTER or DROP for a group, an alert or a receiver."""
    context.is_cacheable = False
    name = context.catalog.new_name(node.name)
    user = context.session.user
    context.catalog.access.require("DDL", name.schema)
    # An object without contents is enough to find the existing one by its key, or to drop it.
    blank = Receiver(name=name, owner=user) if node.kind == "receiver" else RuleGroup(name=name, owner=user)
    known = context.catalog.state.objects.get(blank.key)
    if known is None and node.action != "create" and not node.is_optional:
        raise ResourceUnknown(f"The {blank.key} does not exist")
    group = known if isinstance(known, RuleGroup) else None
    if node.kind == "alert" and group is not None and [rule.kind for rule in group.rules] != ["alerting"]:
        raise SQLParseError(f"The {group.key} is not a single alert. Write RULE GROUP instead of ALERT.")
    if node.action == "drop":
        return CommandPlan(command=DropObjects(objects=(blank,)))
    if node.action == "alter" and node.kind == "receiver":
        return ReceiverTestPlan(name=name)
    _check_name(name)
    made: CatalogObject
    if isinstance(blank, Receiver):
        made = _build_receiver(context, node, blank)
    elif node.action == "alter":
        assert group is not None
        made = _alter_group(context, node, group)
    else:
        made = _adopt(context, _build_group(context, node, blank, group), group)
        if node.dumped_owner not in ("", user):
            made = _restore_owner(context, made, node.dumped_owner, group)
    if len(msgspec.msgpack.encode(made)) > RULE_GROUP_BYTES_MAX:
        raise SQLParseError(f"The {made.key} is larger than {RULE_GROUP_BYTES_MAX:,} bytes")
    if node.action == "alter":
        return CommandPlan(command=PutObjects(objects=(made,), if_exists="replace", expected=known))
    if_exists = "replace" if node.or_replace else "skip" if node.is_optional else "fail"
    return CommandPlan(command=PutObjects(objects=(made,), if_exists=if_exists))


def list_aggregate_columns(*queries: object) -> tuple[str, ...]:
    """Return the aliases of the queries' aggregates and of the columns computed from them, except ``value``."""
    names: set[str] = set()
    aliases_by_input: dict[str, list[str]] = {}
    for item in (node for query in queries for node in walk_syntax(query)):
        # CASE WHEN count(*) > 100 THEN 'page' … is a category, and is meant to be a label.
        if isinstance(item, tree.SelectItem) and item.alias and not isinstance(item.expression, tree.CaseNode):
            for part in walk_syntax(item.expression):
                if isinstance(part, tree.Function) and is_aggregate(part.name[-1]):
                    names.add(item.alias)
                elif isinstance(part, tree.Name):
                    aliases_by_input.setdefault(part.parts[-1], []).append(item.alias)
    unvisited = list(names)
    while unvisited:
        derived = aliases_by_input.pop(unvisited.pop(), [])
        names.update(derived)
        unvisited += derived
    return tuple(sorted(names - {VALUE_COLUMN}))


def _check_name(name: RelationName) -> None:
    check_relation_name(RelationName(name.schema, "rule"))
    if name.schema == PG_TEMP or is_temporary(name.schema):
        raise UnsupportedFeature("Rules and receivers cannot be temporary")
    if not 0 < len(name.name.encode()) <= limits.IDENTIFIER_BYTES_MAX:
        raise SQLParseError(f"The name of a group or receiver must have 1 to {limits.IDENTIFIER_BYTES_MAX} bytes")


def _build_receiver(context: Context, node: RuleStatement, blank: Receiver) -> Receiver:
    if node.receiver_type not in ("alertmanager", "webhook"):
        raise SQLParseError(f"The type of a receiver is alertmanager or webhook, not '{node.receiver_type}'")
    receiver = replace(blank, type=node.receiver_type, **read_options(context, node.options, RECEIVER_FIELDS))
    if not receiver.url:
        raise SQLParseError("A receiver needs the setting 'url'")
    if (receiver.token and receiver.username) or (receiver.password and not receiver.username):
        raise SQLParseError("A receiver logs in either with 'token', or with 'username' and 'password'")
    check_certificates(receiver)
    _warn_of_shared_receiver(context, receiver)
    return receiver


def _warn_of_shared_receiver(context: Context, receiver: Receiver) -> None:
    """Warn if another schema sends to the same Alertmanager, and no label keeps the alerts of the two apart."""
    for other in context.catalog.state.objects_of_kind(Receiver):
        if other.name.schema == receiver.name.schema or not may_see_definitions(
            context.catalog.access, other.name.schema
        ):
            continue
        is_shared = receiver.type == other.type == "alertmanager" and receiver.origin == other.origin
        if is_shared and all(other.labels.get(name, value) == value for name, value in receiver.labels.items()):
            context.notices.append(
                f"The receiver {other.name} sends to the same Alertmanager, so each schema can resolve the other's "
                "alerts. To prevent that, give the two receivers different labels, as in labels = {team = 'shop'}."
            )
            return


def _build_group(context: Context, node: RuleStatement, blank: RuleGroup, known: RuleGroup | None) -> RuleGroup:
    """Return the group that CREATE defines. It stays paused if the one that it replaces is."""
    if len(node.rules) > GROUP_RULES_MAX:
        raise SQLParseError(f"A group has at most {GROUP_RULES_MAX} rules")
    of_group, of_alert = _read_changes(context, node)
    options = replace(GroupOptions(enabled=known is None or known.options.enabled), **of_group)
    catalog = context.catalog
    session_path = context.catalog.search_path
    if not options.search_path and any(rule.query is not None for rule in node.rules):
        options = replace(options, search_path=tuple(schema for schema in session_path if not is_temporary(schema)))
    catalog.search_path = options.search_path or session_path
    try:
        rules = tuple(
            replace(_build_rule(context, rule, is_dumped=bool(node.dumped_owner)), **of_alert) for rule in node.rules
        )
    finally:
        catalog.search_path = session_path
    is_paused_by_restore = known is not None and known.is_paused_by_restore and "enabled" not in of_group
    return replace(blank, options=options, rules=rules, is_paused_by_restore=is_paused_by_restore)


def _alter_group(context: Context, node: RuleStatement, known: RuleGroup) -> RuleGroup:
    """Return the changed group. Only pausing and resuming leave it with another user as its owner."""
    of_group, of_alert = _read_changes(context, node)
    rules = tuple(replace(rule, **of_alert) for rule in known.rules)
    group = replace(known, options=replace(known.options, **of_group), rules=rules)
    if "enabled" in of_group:
        group = replace(group, is_paused_by_restore=False)
    return group if group.differs_only_by_pause(known) else _adopt(context, group, known)


def _read_changes(context: Context, node: RuleStatement) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the fields that the statement sets or resets in the group's options, and in its single alert."""
    of_alert = ALERT_FIELDS if node.kind == "alert" else ()
    fields = (*GROUP_FIELDS, *of_alert)
    values = read_options(context, node.options, fields)
    plain_rule = Rule(name="", kind="alerting", language="sql", query="")
    for field in (find_field(option, fields) for option in node.resets):
        values[field] = getattr(plain_rule if field in of_alert else GroupOptions(), field)
    alert_values = {field: values.pop(field) for field in of_alert if field in values}
    return values, alert_values


def _adopt(context: Context, group: RuleGroup, known: RuleGroup | None) -> RuleGroup:
    """Check a group, and give it to the session's user. It keeps the state of ``known`` if that user may see it."""
    catalog = context.catalog
    if any(rule.language == "promql" for rule in group.rules):
        check_may_read(catalog, group.sources)
        if not group.sources:
            _warn_of_untrusted_tables(context, group)
    elif group.options.query_offset_ms:
        raise SQLParseError("Setting 'query_offset' applies to PromQL. In SQL, subtract an interval from now().")
    if group.options.series_schema or any(rule.kind == "recording" for rule in group.rules):
        check_relation_name(RelationName(group.series_schema, "samples"))
        catalog.access.require("INSERT", group.series_schema, "samples")
    for rule in group.rules:
        if rule.kind == "alerting":
            _check_templates(rule.name, (*(group.options.labels | rule.labels).items(), *rule.annotations.items()))
    receivers = index_receivers(catalog.state)
    if lacks_receiver(group, receivers) and any(may_see_definitions(catalog.access, schema) for schema in receivers):
        context.notices.append(
            f"No alert is sent until the schema '{group.name.schema}' has a receiver. Those of other schemas get none."
        )
    if known is not None and reads_all_of_owner(catalog.state, catalog.access, known):
        return replace(group, owner=context.session.user, id=known.id)
    return replace(group, owner=context.session.user, id=context.new_uuid())


def _warn_of_untrusted_tables(context: Context, group: RuleGroup) -> None:
    """Name the tables that the group's queries would read outside a rule, and that the group leaves out."""
    catalog = context.catalog
    if not (untrusted := set(list_untrusted(catalog.state, (*find_measurements(catalog, (), ()),), group.name.schema))):
        return
    for rule in (rule for rule in group.rules if rule.language == "promql"):
        selectors = list_selectors(parse_query(rule.query))
        tables = {table for selector, _ in selectors for table in find_measurements(catalog, (), selector.matchers)}
        if left_out := tables & untrusted:
            context.notices.append(f"Rule '{rule.name}': {describe_untrusted(min(left_out))}")


def _restore_owner(context: Context, group: RuleGroup, owner: str, known: RuleGroup | None) -> RuleGroup:
    """Give a group of a dump to its owner. If the user may not do that, it must not run with other privileges."""
    access = context.catalog.access
    if not (access.is_superuser or (owner != SUPERUSER and access.may("AL"))):
        context.notices.append(f"The {group.key} belongs to '{group.owner}' instead of '{owner}', so it is paused")
        return replace(group, options=replace(group.options, enabled=False))
    if not has_owner(context.catalog.state.roles, owner):
        context.notices.append(f"User '{owner}' does not exist, so the {group.key} fails until you create that user")
    return replace(group, owner=owner, id=known.id if known and known.owner == owner else context.new_uuid())


def _check_templates(rule: str, templates: Iterable[tuple[str, str]]) -> None:
    for key, text in templates:
        try:
            parse_template(text)
        except CrateError as error:
            raise SQLParseError(f"Rule '{rule}' has an invalid template in '{key}': {error.message}") from error


def _build_rule(context: Context, node: RuleNode, *, is_dumped: bool) -> Rule:
    if not node.name:
        raise SQLParseError("The name of a rule must not be empty")
    if node.query is None:
        _check_promql(node)
    elif not is_dumped:  # The tables of a dump may come later, or may have been dropped.
        _check_sql(context, node, node.query)
    return Rule(
        name=node.name,
        kind="recording" if node.is_recording else "alerting",
        language="promql" if node.query is None else "sql",
        query=node.text if node.query is None else to_stored_query(context, node.text),
        **read_options(context, node.options, ("labels",) if node.is_recording else ALERT_FIELDS),
    )


def _check_promql(node: RuleNode) -> None:
    try:
        kind = type_of(parse_query(node.text))
    except CrateError as error:
        raise SQLParseError(f"Rule '{node.name}' has an invalid query: {error.message}") from error
    if kind not in ("scalar", "vector"):
        raise SQLParseError(f"The query of rule '{node.name}' must return an instant vector or a scalar")


def _check_sql(context: Context, node: RuleNode, query: tree.Query) -> None:
    with context.with_compatibility(is_postgres=is_postgres_sql(node.text, default=context.is_postgres)):
        columns = analyze_query(context, query, parent=None, with_names={}).columns
    if context.parameter_types:
        raise SQLParseError("The query of a rule cannot have parameters")
    if any(is_temporary(name.schema) for _, name, _ in context.named_relations):
        raise UnsupportedFeature("A rule cannot read a temporary table")
    types = {column.name: column.type for column in columns}
    if len(types) < len(columns):
        raise SQLParseError(f"The columns of rule '{node.name}' must have different names")
    if not (types[VALUE_COLUMN].is_numeric if VALUE_COLUMN in types else not node.is_recording):
        raise SQLParseError(f"Rule '{node.name}' needs a number in the column '{VALUE_COLUMN}'")
    for name in list_aggregate_columns(query):
        if name in types and types[name].is_numeric:
            context.notices.append(
                f"The column {name} of rule '{node.name}' is a label, although it changes with the rows. "
                f"Write AS {VALUE_COLUMN} if it is the value."
            )
    for name, data_type in types.items():
        if data_type.is_timestamp:
            context.notices.append(
                f"The column {name} of rule '{node.name}' is a label, so each new time starts another "
                + ("series" if node.is_recording else "alert")
            )
        # A count among the labels would make a new alert whenever it changes.
        if not name.replace(".", "_").isidentifier() or (name in _AGGREGATES and VALUE_COLUMN not in types):
            raise SQLParseError(
                f"The column {name} of rule '{node.name}' needs a name. Write AS {VALUE_COLUMN} if it is the value, "
                "or give it the name of a label."
            )
