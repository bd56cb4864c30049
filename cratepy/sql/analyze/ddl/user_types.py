"""Analyzes CREATE, ALTER and DROP TYPE, which require DDL on the type's schema.

``CatalogView.sees_type`` decides which users may use a type.
"""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from cratepy.errors import DuplicateObject, SQLParseError, TypeUnknown
from cratepy.model.catalog.catalog_objects import user_type
from cratepy.model.catalog.names import RelationName, check_relation_name
from cratepy.model.cluster.commands import DropObjects, PutObjects, RenameType
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import resolve_type_name
from cratepy.sql.analyze.expression.storable import check_composite
from cratepy.sql.parse.statement_tree import AddLabelNode, CreateTypeNode, DropNode, RenameTypeNode
from cratepy.types.data_types import DataType, Field, NamedType, TypeKind
from cratepy.types.registry import RESERVED_TYPE_NAMES, type_oid

#: Labels of an enum, and bytes of one (PostgreSQL's): every plan that reads a column carries them.
ENUM_LABELS_MAX: Final = 1_000
ENUM_LABEL_BYTES_MAX: Final = 63


def create_type(context: Context, node: CreateTypeNode) -> PutObjects:
    """Analyze CREATE TYPE for an enum or a composite type."""
    name = _check_new_name(context, node.name)
    named = NamedType(name.schema, name.name, _new_oid(context))
    if node.labels is not None:
        return PutObjects(objects=(user_type(_build_enum(named, node.labels)),))
    _check_distinct("attribute", (attribute for attribute, _ in node.attributes))
    attributes = tuple(Field(attribute, resolve_type_name(context, written)) for attribute, written in node.attributes)
    made = DataType(TypeKind.COMPOSITE, named=replace(named, attributes=attributes))
    check_composite(made)
    return PutObjects(objects=(user_type(made),))


def rename_type(context: Context, node: RenameTypeNode) -> RenameType:
    """Analyze ALTER TYPE … RENAME TO, with which tools set an enum aside before they create its next version."""
    context.require("Renaming a type")
    known = _resolve_type_for_ddl(context, node.name)
    name = user_type(known).name
    _check_new_name(context, (name.schema, node.new_name))
    return RenameType(name=name, oid=type_oid(known), new_name=node.new_name)


def _check_new_name(context: Context, parts: tuple[str, ...]) -> RelationName:
    """Return the qualified name of a new type, if it is free and the user may take it."""
    name = context.catalog.new_relation(parts)
    check_relation_name(name)
    if name.name in RESERVED_TYPE_NAMES or context.catalog.user_type((name.schema, name.name)) is not None:
        raise DuplicateObject(f'type "{name.name}" already exists')
    return name


def _new_oid(context: Context) -> int:
    """Return an unused random oid for a new type. The oids after it are for its array type and its relation.

    The oid is random because a type is copied to other clusters along with its tables.
    """
    taken = set(map(type_oid, context.catalog.state.user_types()))
    oid = 0x1000_0000 | (zlib.crc32(context.new_uuid().encode()) & 0x0FFF_FFFC)
    while oid in taken:
        oid += 4
    return oid


def add_label(context: Context, node: AddLabelNode) -> PutObjects:
    """Analyze ALTER TYPE … ADD VALUE into a command that replaces the enum."""
    known = _resolve_type_for_ddl(context, node.name)
    if known.named is None or known.kind != TypeKind.ENUM:
        raise SQLParseError(f"{known.name} is not an enum")
    labels = list(known.named.labels)
    if node.label in labels and node.if_not_exists:
        return PutObjects(objects=())
    if node.neighbour is None:
        labels.append(node.label)
    elif node.neighbour in labels:
        labels.insert(labels.index(node.neighbour) + (not node.is_before), node.label)
    else:
        raise SQLParseError(f'"{node.neighbour}" is not an existing enum label')
    return PutObjects(objects=(user_type(_build_enum(known.named, tuple(labels))),), if_exists="replace")


def drop_types(context: Context, node: DropNode) -> DropObjects:
    """Analyze DROP TYPE into a command for the master."""
    names = [name for name in node.names if not node.if_exists or context.catalog.user_type(name) is not None]
    return DropObjects(objects=tuple(user_type(_resolve_type_for_ddl(context, name)) for name in names))


def _resolve_type_for_ddl(context: Context, name: tuple[str, ...]) -> DataType:
    """Return the user-defined type with this name, after checking that the user has DDL on its schema."""
    known = context.catalog.user_type(name)
    if known is None:
        raise TypeUnknown(f'type "{".".join(name)}" does not exist')
    context.catalog.access.require("DDL", user_type(known).name.schema)
    return known


def _build_enum(named: NamedType, labels: tuple[str, ...]) -> DataType:
    if len(labels) > ENUM_LABELS_MAX or any(len(label.encode()) > ENUM_LABEL_BYTES_MAX for label in labels):
        raise SQLParseError(
            f"Enum {named.name} may have at most {ENUM_LABELS_MAX} labels of {ENUM_LABEL_BYTES_MAX} bytes"
        )
    _check_distinct("enum label", labels)
    return DataType(TypeKind.ENUM, named=replace(named, labels=labels))


def _check_distinct(what: str, names: Iterable[str]) -> None:
    """Raise DuplicateObject if a name occurs twice. ``what`` describes the names in the error."""
    for name, count in Counter(names).items():
        if count > 1:
            raise DuplicateObject(f'{what} "{name}" already exists')
