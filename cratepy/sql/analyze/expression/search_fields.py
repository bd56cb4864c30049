"""Resolves the field names in a search, such as ``status`` in ``status:500``, to columns and keys of objects.

The key ``attributes['status']`` has the *full name* ``attributes.status`` and the *short name* ``status``. In a table
of logs, a column also has *sent names*, which are those that loggers use for it: ``msg`` means the column ``body``. An
*open* object may hold keys that the schema does not list. Start at ``Fields.find``.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator, Sequence
from typing import Final

from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.inferred_types import types_by_keys
from cratepy.model.catalog.kept_conflicts import keeps_undeclared_keys
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.cluster.hidden_keys import hide_keys
from cratepy.protocols.log_reader import usual_fields as usual
from cratepy.resources.work_budget import spend_steps, spend_work
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.subscripts import may_have_undeclared_keys
from cratepy.sql.analyze.query.scope import Scope, Source, TableSource, matches_qualifier
from cratepy.sql.parse import tree
from cratepy.support.records import dataclass
from cratepy.types.data_types import UNDEFINED, DataType, TypeKind, innermost

BODY, SEVERITY_TEXT, SEVERITY_NUMBER = "body", "severity_text", "severity_number"
_ATTRIBUTES: Final = "attributes"
#: The attributes of OpenTelemetry's event for an exception. No schema lists them, but every table of spans knows them.
_EXCEPTION_NAMES: Final = frozenset(f"exception.{key}" for key in ("type", "message", "stacktrace", "escaped"))
#: The column of a table of logs that a field fills, by the name under which it is sent. The other names of a service
#: stay in the resource.
_SENT_NAMES: Final = {
    name: column
    for column, names in {
        "time": usual.TIME_FIELDS,
        BODY: usual.MESSAGE_FIELDS,
        SEVERITY_TEXT: (*usual.SEVERITY_FIELDS, *usual.DOUBTFUL_SEVERITY_FIELDS),
        "trace_id": usual.TRACE_FIELDS,
        "span_id": usual.SPAN_FIELDS,
        "service": ("service.name", "service_name"),
    }.items()
    for name in names
}
#: The rough time in nanoseconds for comparing a name with that of a key.
_KEY_NS: Final = 100
#: These names mean only their keys in a table that has such keys.
_DOUBTFUL_NAMES: Final = frozenset(usual.DOUBTFUL_TIME_FIELDS)
#: The names of a message that often mean something else, such as ``event``.
_VAGUE_MESSAGE_NAMES: Final = frozenset(
    name for name in usual.MESSAGE_FIELDS if "message" not in name.lower() and "msg" not in name
)


@dataclass(frozen=True, slots=True)
class Field:
    """A column or a key that a search can name. The type of a key that is not declared is undefined."""

    column: tuple[str, ...]
    keys: tuple[str, ...]
    type: DataType

    @property
    def node(self) -> tree.Node:
        node: tree.Node = tree.Name(self.column)
        for key in self.keys:
            node = tree.Subscript(node, tree.StringLiteral(key))
        return node


@dataclass(frozen=True, slots=True)
class SearchedSchema:
    """All that decides what the names in a search mean. A plan template keeps it, to parse other texts."""

    column: tree.Node
    top_level: Sequence[Field]
    tables_with_conflicts: Sequence[TableDefinition]
    #: The keys that a search can name, but that no advice may mention.
    hidden_keys: frozenset[str] = frozenset()


def find_searched_schema(a: ExpressionAnalyzer, column: tree.Node) -> SearchedSchema:
    """Return the schema of the FROM item that a searched column belongs to."""
    top_level = [field for source in _find_sources(a.scope, column) for field in _list_columns(source)]
    return SearchedSchema(
        column, top_level, list(a.context.tables_with_conflicts.values()), a.context.find_hidden_keys()
    )


class Fields:
    """The fields of the FROM item that a searched column belongs to.

    The key ``b`` of the object ``a`` is ``a.b`` and ``a['b']``. It is also ``b``, unless that is a full name. In a
    table of logs it is then both, and the columns also answer to the names under which they were sent. A search that
    ``is_basic``, as that of a view is, has neither of these rules.
    """

    def __init__(self, schema: SearchedSchema, *, is_record: bool, is_basic: bool) -> None:
        self._schema = schema
        self._column = schema.column
        self._holds_conflicts = bool(schema.tables_with_conflicts)
        #: True for ``search_record``, and False for ``search``.
        self.is_record = is_record
        self.is_basic = is_basic
        self.top_level = schema.top_level
        self.columns = {field.column[-1]: field for field in self.top_level}
        self.is_of_logs = not is_basic and BODY in self.columns and SEVERITY_TEXT in self.columns
        self._by_short_name: dict[str, list[Field]] = {}
        self._sent = {
            name: self.columns[filled]
            for name, filled in (_SENT_NAMES.items() if self.is_of_logs else ())
            if filled in self.columns and name not in self.columns
        }

    def _find_full(self, name: str) -> list[Field]:
        """Return the columns and declared keys with a name like ``a``, ``a.b`` or ``a['b']``."""
        found = [field for top in self.top_level for field in _follow(top, top.column[-1], name)]
        column, keys = split_path(name)
        if keys and not found and name == subcolumn_path(column, *keys):
            return [
                field for field in self._find_short(".".join(keys)) if (field.column[-1], field.keys) == (column, keys)
            ]
        return found

    def _find_short(self, name: str) -> list[Field]:
        """Return the declared keys with a name, in any column."""
        if name not in self._by_short_name:
            self._by_short_name[name] = [field for top in self.top_level for field in _find_keys(top, name)]
        return self._by_short_name[name]

    @functools.cached_property
    def _names(self) -> set[str]:
        """All names, which only the advice about an unknown one needs."""
        names = set(self._sent)
        for top in self.top_level:
            for keys, _ in types_by_keys(hide_keys(top.type, self._schema.hidden_keys)):
                spend_steps(1)
                names |= {".".join((top.column[-1], *keys)), subcolumn_path(top.column[-1], *keys), ".".join(keys)}
        return names - {""}

    @functools.cached_property
    def _open_objects(self) -> list[Field]:
        """The objects in which a short name is looked for although they do not declare it."""
        if self.is_basic or not (self.is_record or self._holds_conflicts):
            return []
        objects = [top for top in self.top_level if top.type.kind == TypeKind.OBJECT]
        inner = [
            Field(top.column, (part.name,), part.type)
            for top in objects
            for part in top.type.fields
            if part.type.policy == "ignored"
        ]
        return [field for field in (*objects, *inner) if self._is_open(field.type)]

    @functools.cached_property
    def _full_objects(self) -> list[Field]:
        """The open objects whose new keys never enter the schema: untyped columns, or those at the column limit."""
        is_at_limit = any(map(keeps_undeclared_keys, self._schema.tables_with_conflicts))
        return [
            field for field in self._open_objects if not field.keys and (is_at_limit or field.type.has_untyped_keys)
        ]

    @functools.cached_property
    def declared(self) -> Fields:
        return Fields(self._schema, is_record=self.is_record, is_basic=True)

    @property
    def has_other_keys(self) -> bool:
        return bool(self._open_objects or self._element_attributes)

    @property
    def is_full(self) -> bool:
        return bool(self._full_objects)

    def may_be_text(self, name: str, *, follows_word: bool) -> bool:
        """Return True if ``name:value`` may be text from a log line, although ``name`` is a sent name of a column."""
        if name not in self._sent or self._find_short(name):
            return False
        return follows_word or _SENT_NAMES[name] not in (BODY, SEVERITY_TEXT)

    def is_searched_message(self, name: str) -> bool:
        """Return True for a name like ``msg``, which stands only for the searched column."""
        is_body = isinstance(self._column, tree.Name) and self._column.parts[-1] == BODY
        return is_body and name in self._sent and _SENT_NAMES[name] == BODY and not self._find_short(name)

    def is_column(self, name: str) -> bool:
        """Return True for the name of a column, or for one of its sent names."""
        return name in self.columns or name in self._sent

    def __contains__(self, name: object) -> bool:
        if not isinstance(name, str):
            return False
        if self.is_column(name) or self._find_declared(name) or self._find_below_objects(name):
            return True
        return bool(self._element_attributes) and (name in _EXCEPTION_NAMES or bool(self._find_in_elements(name)))

    def __iter__(self) -> Iterator[str]:
        spend_steps(len(self._names))
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)

    def _find_declared(self, name: str) -> list[Field]:
        return self._find_full(name) or self._find_short(name)

    def find(self, name: str) -> list[Field]:
        """Return all fields that may hold what was written under a name."""
        full, short = self._find_full(name), self._find_short(name)
        if full and not self.is_of_logs:
            return full
        if full or (name in self._sent and not (short and name in _DOUBTFUL_NAMES)):
            # The main columns are faster to test alone, so only the keys that are likely to exist join them.
            objects = self._full_objects if name in _SENT_NAMES or name == "service" else self._open_objects
            found = [*(full or [self._sent[name]]), *short]
            found += _list_undeclared(objects if "['" not in name else (), name, found)
            copied = ("resource", name) if name in ("service", "service.name") else None
            return [field for field in found if (field.column[-1], *field.keys) != copied]
        found = short or self._find_below_objects(name)
        found = found + _list_undeclared(self._open_objects, name, found)
        if short and name not in _EXCEPTION_NAMES:
            return found  # A span with the status 200 does not have the 503 of a retry among its events.
        return found + _list_undeclared(self._element_attributes, name, found) + self._find_in_elements(name)

    @functools.cached_property
    def _element_attributes(self) -> list[Field]:
        """The untyped attributes of the elements of arrays, such as those of a span's events and links."""
        if self.is_basic or not (self.is_record or self._holds_conflicts):
            return []
        return [
            Field(top.column, (part.name,), part.type)
            for top in self.top_level
            if top.type.element is not None
            for part in top.type.element.fields
            if part.name == _ATTRIBUTES and part.type.has_untyped_keys
        ]

    def _find_in_elements(self, name: str) -> list[Field]:
        """Return the fields that ``events.exception.type``, ``event.exception.type`` or ``event.name`` stands for."""
        prefix, _, key = name.partition(".")
        owners = [field for field in self._element_attributes if field.column[-1] in (prefix, f"{prefix}s")]
        if not owners or not key or key.startswith(f"{_ATTRIBUTES}."):
            return []
        return self._find_full(f"{prefix}s.{key}") + _list_undeclared(owners, key, ())

    def is_in_elements(self, field: Field) -> bool:
        """Return True for an attribute of the elements of an array."""
        owners = (owner.column for owner in self._element_attributes)
        return len(field.keys) > 1 and field.keys[0] == _ATTRIBUTES and field.column in owners

    def _find_below_objects(self, name: str) -> list[Field]:
        """Return the undeclared keys that a name can mean if it begins with that of an object."""
        column, keys = split_path(name)
        if keys and column in self.columns and self._is_open(self.columns[column].type):
            return [Field(self.columns[column].column, keys, UNDEFINED)]
        if keys and column in self.columns:
            attribute = Field(self.columns[column].column, keys, UNDEFINED)
            if self.is_in_elements(attribute):
                return [attribute]
        for dot in (at for at, character in enumerate(name[:-1]) if character == "."):
            candidates = self._find_declared(name[:dot])
            if objects := [candidate for candidate in candidates if self._is_open(candidate.type)]:
                # Nothing says whether the dots are in one key or nest, so both are tried.
                paths = dict.fromkeys([(name[dot + 1 :],), tuple(name[dot + 1 :].split("."))])
                return [Field(found.column, (*found.keys, *path), UNDEFINED) for found in objects for path in paths]
        return []

    def _is_open(self, kind: DataType) -> bool:
        """Return True for an object that may have keys without sub-columns."""
        if kind.has_untyped_keys or kind.policy != "dynamic":
            return kind.has_untyped_keys
        if self.is_basic:
            return may_have_undeclared_keys(self._schema.tables_with_conflicts, kind)
        return self._holds_conflicts

    def _is_in_object(self, field: Field) -> bool:
        return self.columns[field.column[-1]].type.kind == TypeKind.OBJECT

    def has_any_type(self, field: Field) -> bool:
        """Return True for a key that has to be read as text, because no sub-column holds all its values."""
        if self.is_in_elements(field):
            return True
        is_untyped = self.is_record and field.type == UNDEFINED
        return bool(field.keys) and self._is_in_object(field) and (is_untyped or self._holds_conflicts)

    def is_level(self, field: Field) -> bool:
        """Return True if the field has the name of a severity, whose case does not matter."""
        return not self.is_basic and (".".join(field.keys) or field.column[-1]) in usual.SEVERITY_FIELDS

    def is_vague_name(self, name: str) -> bool:
        """Return True for a name like ``event`` or ``date``, which stands for a column because no key has it."""
        return name in _VAGUE_MESSAGE_NAMES | _DOUBTFUL_NAMES and name in self._sent and not self._find_short(name)

    def is_doubtful(self, name: str) -> bool:
        """Return True for a name like ``event``, which fills a column for some programs and is a key of this table."""
        is_doubtful = name in _VAGUE_MESSAGE_NAMES or name in usual.DOUBTFUL_SEVERITY_FIELDS
        return is_doubtful and name in self._sent and bool(self._find_short(name))


def _follow(field: Field, own_name: str, name: str) -> list[Field]:
    """Return a field if it has the name, or else those of its declared keys to which the rest of the name leads."""
    if name == own_name:
        return [field]
    return _find_keys(field, name[len(own_name) + 1 :]) if name.startswith(f"{own_name}.") else []


def _find_keys(parent: Field, name: str) -> list[Field]:
    """Return the declared keys below a field whose paths, joined by dots, are the name."""
    parts = innermost(parent.type).fields
    spend_work(_KEY_NS * len(parts))
    keys = (Field(parent.column, (*parent.keys, part.name), part.type) for part in parts if name.startswith(part.name))
    return [field for key in keys for field in _follow(key, key.keys[-1], name)]


def _list_undeclared(objects: Sequence[Field], name: str, known: Sequence[Field]) -> list[Field]:
    """Return the key with a name in each of the objects, unless it is among the known fields."""
    paths = {(field.column, ".".join(field.keys)) for field in known}
    keys = (Field(found.column, (*found.keys, name), UNDEFINED) for found in objects)
    return [key for key in keys if (key.column, ".".join(key.keys)) not in paths]


def _find_sources(scope: Scope, column: tree.Node) -> Sequence[Source]:
    """Return the FROM item that the searched column belongs to, or all items if the column is computed."""
    while isinstance(column, tree.Subscript):
        column = column.base
    level: Scope | None = scope
    while level is not None and isinstance(column, tree.Name):
        *qualifier, name = column.parts
        for source in level.sources:
            if (not qualifier or matches_qualifier(source, tuple(qualifier))) and source.find(name):
                return [source]
        level = level.parent
    return scope.sources


def _list_columns(source: Source) -> list[Field]:
    qualifier = () if source.alias is None else tuple(filter(None, (source.schema, source.alias)))
    if isinstance(source, TableSource):
        return [Field((*qualifier, name), (), source.get_type(name)) for name in source.names()]
    return [Field((*qualifier, name), (), value.type) for name, value in source.columns]
