"""Tells which writes concern enforced foreign keys, and therefore need a transaction and checks.

If ``orders`` refers to ``customers``, an insert into ``orders`` and a delete from ``customers`` could violate the key,
but an insert into ``customers`` could not. The compiler asks this about a whole plan, and a primary about one write.

A shard's write has one of three kinds: ``insert`` adds a row, ``index`` replaces one, and ``delete`` removes one.

The table with the key is the *child*, and the one that it refers to is the *parent*. A write that *moves rows* changes
their key or partition, and so is a delete and an insert.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from cratepy.model.catalog.key_targets import is_primary_key
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.cluster.references import Reference, TableReferences, find_references
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan import plans
from cratepy.model.settings.access_paths import PATHS_WITHOUT_TRANSACTIONS, close_paths
from cratepy.model.settings.session_settings import TRANSACTIONS


def needs_transaction(plan: plans.Plan, state: ClusterState) -> bool:
    """Return True if a statement writes rows in a way that could violate an enforced key."""
    return any(state.look_up(_is_concerned, uuid, kind) for uuid, kind in _list_writes(plan))


def may_cascade(plan: plans.InsertPlan, state: ClusterState) -> bool:
    """Return True for an upsert that may change a key to which children refer."""
    is_upsert = plan.conflict is not None and bool(plan.conflict.assignments)
    return is_upsert and bool(find_references(state, plan.table_uuid).from_children)


def with_transactions(settings: Mapping[str, SettingValue]) -> dict[str, SettingValue]:
    """Return the settings under which a statement is compiled and run in a transaction.

    They turn transactions on, and forbid the access paths (the shortcuts for reading and writing) that do not support
    them.
    """
    return close_paths({**settings, TRANSACTIONS: "on"}, *PATHS_WITHOUT_TRANSACTIONS)


def list_concerned(references: TableReferences, kind: str) -> tuple[Reference, ...]:
    """Return the keys that a shard's write of the kind ``insert``, ``index`` or ``delete`` could violate.

    A new parent and a deleted child violate nothing. Neither does a parent that is replaced under its primary key.
    """
    if kind == "insert":
        return references.to_parents
    if kind == "delete":
        return references.from_children
    changeable = (link for link in references.from_children if not is_primary_key(link.parent, link.key.target_columns))
    return (*references.to_parents, *changeable)


def _is_concerned(state: ClusterState, table_uuid: str, kind: str) -> bool:
    references = find_references(state, table_uuid)
    return not references.is_empty and bool(list_concerned(references, kind))


def _list_writes(plan: plans.Plan) -> Iterator[tuple[str, str]]:
    """Yield the table and the kind of each write that a plan may send to shards."""
    match plan:
        case plans.InsertPlan():
            yield plan.table_uuid, "insert"
            if plan.conflict is not None and plan.conflict.assignments:
                yield plan.table_uuid, "delete" if plan.conflict.moves_rows else "index"
        case plans.UpdatePlan(moves_rows=True):
            yield from ((plan.table_uuid, kind) for kind in ("insert", "delete"))
        case plans.UpdatePlan():
            yield plan.table_uuid, "index"
        case plans.DeletePlan():
            yield plan.table_uuid, "delete"
        case plans.KeyUpdatePlan():
            yield from ((plan.update.table_uuid, kind) for kind in ("insert", "delete"))
        # An import may also overwrite existing rows.
        case plans.CopyFromPlan():
            yield from ((plan.table_uuid, kind) for kind in ("insert", "index"))
        case plans.MultiStepPlan():
            for step in plan.steps:
                yield from _list_writes(step)
        # EXPLAIN ANALYZE really runs its statement.
        case plans.ExplainPlan(analyze=plans.ExplainedWrite() as write):
            yield from _list_writes(write.plan)
        case _:
            pass
