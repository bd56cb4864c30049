"""Applies commands that create and drop :mod:`cratepy.model.catalog.catalog_objects` to the cluster state.

These are types, functions, foreign servers and tables, user mappings, rule groups and receivers. Each column holds its
own copy of its type. When an enum gains a label, ``put_objects`` therefore also updates the tables and types that use
it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from cratepy.cluster.metadata.roles import forget_relations
from cratepy.cluster.metadata.table_commands import relation_exists, with_definitions
from cratepy.errors import (
    DuplicateObject,
    ObjectInUse,
    RelationAlreadyExists,
    ServerAlreadyExists,
    SQLParseError,
    VersionConflict,
)
from cratepy.model.catalog.catalog_objects import (
    CatalogObject,
    ForeignServer,
    ForeignTable,
    Receiver,
    RuleGroup,
    UserMapping,
    UserType,
    user_types_in,
)
from cratepy.model.catalog.sorted_indexes import IndexKey, SortedIndexDefinition
from cratepy.model.cluster.commands import PutObjects
from cratepy.model.cluster.dependencies import find_dependents
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.walk import transform
from cratepy.support.decoders import make_msgpack_decoder
from cratepy.types.data_types import DataType, Field, array_of

#: The rules and the receivers of a schema. They are in the cluster state.
SCHEMA_RULES_MAX: Final = 5_000
SCHEMA_RECEIVERS_MAX: Final = 16
#: Types, functions, servers, user mappings and foreign tables together: they are in the cluster state.
CATALOG_OBJECTS_MAX: Final = 10_000


def check_new_objects(state: ClusterState, command: PutObjects) -> None:
    """Raise a CrateError if a change is outdated, or if a rule or receiver exceeds the limit of its schema."""
    if (expected := command.expected) is not None and state.objects.get(expected.key) != expected:
        raise VersionConflict(f"The {expected.key} was changed by another statement. Try again.")
    for new in command.objects:
        if not isinstance(new, RuleGroup | Receiver) or expected is not None:
            continue
        others = [o for o in state.objects.values() if o.name.schema == new.name.schema and o.name != new.name]
        if isinstance(new, Receiver):
            if sum(isinstance(other, Receiver) for other in others) >= SCHEMA_RECEIVERS_MAX:
                raise SQLParseError(f"A schema has at most {SCHEMA_RECEIVERS_MAX} receivers")
        elif sum(len(o.rules) for o in (new, *others) if isinstance(o, RuleGroup)) > SCHEMA_RULES_MAX:
            raise SQLParseError(f"A schema has at most {SCHEMA_RULES_MAX} rules")


def put_objects(state: ClusterState, objects: Sequence[CatalogObject], if_exists: str) -> ClusterState:
    """Return the state with the catalog objects added, and the labels of enum types updated wherever used.

    ``if_exists`` says what happens to an object that already exists: "fail" raises, "replace" overwrites it, and
    anything else keeps it. A foreign table never replaces a relation of the same name.
    """
    updated = dict(state.objects)
    for new in objects:
        if isinstance(new, UserMapping | ForeignTable):
            state.server(new.server)
        if isinstance(new, ForeignTable) and relation_exists(state, new.name):
            if if_exists == "fail":
                raise RelationAlreadyExists(f"Relation '{new.name}' already exists.")
            continue
        if new.key in updated and if_exists == "fail":
            raise (ServerAlreadyExists if isinstance(new, ForeignServer) else DuplicateObject)(
                f"The {new.key} already exists"
            )
        if new.key not in updated or if_exists == "replace":
            updated[new.key] = new
    if len(updated) > CATALOG_OBJECTS_MAX:
        raise SQLParseError(f"A cluster has at most {CATALOG_OBJECTS_MAX} types, functions and other objects")
    labels = _collect_enum_labels(state, objects)
    for key, known in updated.items():
        if isinstance(known, UserType):
            updated[key] = replace(known, type=_replace_enum_labels(known.type, labels))
    for table in state.tables.values() if labels else ():
        columns = tuple(replace(c, type=_replace_enum_labels(c.type, labels)) for c in table.definition.columns)
        if columns != table.definition.columns:
            indexes = tuple(_relabel_index(index, labels) for index in table.definition.sorted_indexes)
            state = with_definitions(state, (replace(table.definition, columns=columns, sorted_indexes=indexes),))
    return state if updated == state.objects else replace(state, objects=updated)


def _collect_enum_labels(state: ClusterState, new: Sequence[CatalogObject]) -> dict[int, tuple[str, ...]]:
    """Return, by type oid, every label that any embedded copy of an enum type has, because rows may hold any of them.

    The copy with the most labels determines their order.
    """
    used = [kind for known in (*new, *state.objects.values()) for kind in known.types]
    used += [column.type for table in state.tables.values() for column in table.definition.columns]
    copies = dict.fromkeys(kind.named for outer in used for kind in user_types_in(outer) if kind.named)
    found: dict[int, tuple[str, ...]] = {}
    for named in sorted(copies, key=lambda named: -len(named.labels)):
        found[named.oid] = tuple(dict.fromkeys(found.get(named.oid, ()) + named.labels))
    return found


def _replace_enum_labels(data_type: DataType, labels: dict[int, tuple[str, ...]]) -> DataType:
    """Return the type with the labels of every enum inside it replaced by those in ``labels``, which
    is keyed by oid.
    """
    if data_type.element is not None:
        return array_of(_replace_enum_labels(data_type.element, labels))
    named = data_type.named
    if named is None or named.oid not in labels:
        return data_type
    attributes = tuple(Field(field.name, _replace_enum_labels(field.type, labels)) for field in named.attributes)
    return replace(data_type, named=replace(named, labels=labels[named.oid], attributes=attributes))


def _relabel_index(index: SortedIndexDefinition, labels: dict[int, tuple[str, ...]]) -> SortedIndexDefinition:
    """Give new labels to the expressions of a unique index. If they did not fit its columns, all writes would fail."""

    def relabel_node(node: Expression) -> Expression:
        return replace(node, type=_replace_enum_labels(node.type, labels))

    def relabel(key: IndexKey) -> IndexKey:
        if not key.expression:
            return key
        expression = transform(make_msgpack_decoder(Expression).decode(key.expression), relabel_node)
        return replace(key, expression=msgspec.msgpack.encode(expression), type=expression.type)

    if not index.is_unique:
        return index
    return replace(index, keys=tuple(map(relabel, index.keys)), condition=index.condition and relabel(index.condition))


def drop_objects(state: ClusterState, objects: Sequence[CatalogObject]) -> ClusterState:
    """Return the state without the catalog objects. Raise ObjectInUse if anything else depends on one of them."""
    keys = {known.key for known in objects}
    if not keys.isdisjoint(state.objects):
        state = replace(state, objects={key: known for key, known in state.objects.items() if key not in keys})
    for dropped in objects:
        for _, dependent in find_dependents(state, dropped):
            raise ObjectInUse(f"Cannot drop {dropped.key}. It is in use by {dependent}")
    tables = [dropped.name for dropped in objects if isinstance(dropped, ForeignTable)]
    return replace(state, roles=forget_relations(state.roles, tables)) if tables else state
