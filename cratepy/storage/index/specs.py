"""Says what an index sorts by, given the types that the table's columns have now.

The *signature* of an index is a hash of all that its contents depend on. Files and cache entries are named by it, so an
index that was built for another type or expression is simply not found, and two equal indexes share their files.

An :class:`IndexSpec` has a *part* for each column or expression of the key, and turns the values of a search into
ranges of keys. A *source* is the name under which a column is stored, such as ``c3``. The table's *layout*, which is
its definition prepared for storage, caches the specifications.
"""

from __future__ import annotations

import hashlib
import unicodedata
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

import msgspec
import numpy as np

from cratepy import __version__, limits
from cratepy.model.catalog.sorted_indexes import IndexKey
from cratepy.model.catalog.subcolumns import get_key_column
from cratepy.model.plan.expressions import Cast, Column, Expression
from cratepy.model.plan.walk import subexpressions, transform
from cratepy.plan_analysis.volatility import is_immutable
from cratepy.storage.index.allowances import Allowance, open_allowance
from cratepy.storage.index.keys import (
    NO_VALUE,
    NOT_NULL,
    NULL,
    Form,
    KeyRange,
    Lookup,
    choose_form,
    encode_limit,
    encode_text,
)
from cratepy.storage.segment.blocks import Layout
from cratepy.support.decoders import make_msgpack_decoder
from cratepy.support.records import dataclass
from cratepy.types.data_types import OBJECT, TEXT, TSVECTOR, DataType, TypeKind, innermost

#: The combinations of columns whose specification a layout keeps.
LAYOUT_SPECS_MAX: Final = 256
#: Changes whenever the words of a value or the layout of the file do. Indexes of another format are built again.
INDEX_FORMAT: Final = 1
#: From this many integers on, one search by NumPy is faster than a search for each.
_MANY_INTEGERS: Final = 12
#: With these methods, an index of a ``tsvector`` has an entry for each lexeme.
_LEXEME_METHODS: Final = ("gin", "gist")
_SIGNATURE_BYTES: Final = 12
_decode_expression: Final = make_msgpack_decoder(Expression).decode


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyPart:
    """One of the values by which an index sorts."""

    #: The column or sub-column, or "" for an expression, whose columns are named by their sources.
    source: str
    expression: Expression | None
    #: The type of the values. With ``has_elements``, they are the innermost elements of an array.
    type: DataType
    has_elements: bool
    form: Form
    #: True if the elements are the lexemes of a ``tsvector``.
    has_lexemes: bool = False

    def computes(self, expression: Expression, source_of: Callable[[int], str]) -> bool:
        """Return True if an expression of a scan is this part. ``source_of`` gives the source of a column's id."""
        if self.expression is None:
            return isinstance(expression, Column) and source_of(expression.id) == self.source
        indexed = _identify(self.expression, lambda column: column.name)
        return indexed == _identify(expression, lambda column: source_of(column.id))


class IndexSpec:
    """The parts of an index's key. ``variant`` has whatever else its contents depend on."""

    __slots__ = ("_last_lookup", "allowance", "has_elements", "parts", "signature")

    def __init__(
        self, parts: Sequence[KeyPart], *, variant: Sequence[object] = (), allowance: Allowance | None = None
    ) -> None:
        #: Pays for the expressions. An index of columns has none.
        self.allowance = allowance
        self.parts = tuple(parts)
        self._last_lookup: tuple[object, Lookup] = None, Lookup(())
        #: True if a row has an entry for each element of an array.
        self.has_elements = any(part.has_elements for part in parts)
        described: list[object] = [(part.source, part.expression, part.type, part.has_elements) for part in parts]
        if any(part.expression is not None for part in parts):
            # A release may correct a function, and a new version of Unicode changes the results of ``lower``.
            described += [__version__, unicodedata.unidata_version]
        encoded = msgspec.msgpack.encode([INDEX_FORMAT, described, *variant])
        self.signature = hashlib.blake2b(encoded, digest_size=_SIGNATURE_BYTES).hexdigest()

    @property
    def has_failed(self) -> bool:
        """Return True if the index has exceeded its limits, so that nothing more is built of it."""
        return self.allowance is not None and bool(self.allowance.failure)

    def key_range(
        self, equal: Sequence[Any] = (), *, low: Any = None, high: Any = None, prefix: str | None = None
    ) -> KeyRange:
        """Return the keys whose first parts have the SQL values ``equal``, among which None stands for IS NULL.

        The next part may have inclusive limits, or else a prefix. Either excludes NULL.
        """
        limits = []
        for part, value in zip(self.parts, equal, strict=False):
            words = NULL if value is None else encode_limit(value, part.form, part.type, is_upper=False)
            if part.form is Form.INTEGER and value is not None and words[1] != value:
                words = NO_VALUE  # No integer equals a fraction.
            limits.append((words, words))
        if prefix is not None:
            assert self.parts[len(equal)].form is Form.TEXT
            limits.append((encode_text(prefix), encode_text(prefix, padding=b"\xff")))
        elif low is not None or high is not None:
            part = self.parts[len(equal)]
            lowest = NOT_NULL if low is None else encode_limit(low, part.form, part.type, is_upper=False)
            highest = NOT_NULL if high is None else encode_limit(high, part.form, part.type, is_upper=True)
            limits.append((lowest, highest))
        return tuple(limits)

    def look_up(self, values: Collection[Any]) -> Lookup:
        """Return the lookup of the keys whose first part has one of some SQL values."""
        last_values, lookup = self._last_lookup
        if values is not last_values:
            lookup = self._encode_values(values)
            if isinstance(values, frozenset) and len(values) <= limits.POSTINGS_VALUES_MAX:
                self._last_lookup = values, lookup  # A scan passes the same set for each block.
        return lookup

    def _encode_values(self, values: Collection[Any]) -> Lookup:
        if len(values) >= _MANY_INTEGERS and self.parts[0].form is Form.INTEGER:
            integers = np.array(list(values))
            # A fraction, a NULL or a huge integer gives another type, and is searched for in the general way.
            if integers.dtype == np.int64:
                return Lookup((), np.unique(integers))
        return Lookup([self.key_range((value,)) for value in values])


def list_declared(layout: Layout) -> Mapping[str, IndexSpec]:
    """Return the table's indexes by name, without the invalid ones and those that no longer fit their columns.

    A table with any index also has one of its primary key, under the name "".
    """
    found: dict[str, IndexSpec] | None = layout.index_specs.get(None)
    if found is None:
        table = layout.definition
        valid = (index for index in table.sorted_indexes if not index.failure)
        specs = [
            (index.name, _resolve(index.keys, layout, open_allowance(table, index), index.method)) for index in valid
        ]
        key = [get_key_column(table, name) for name in table.primary_key] if table.sorted_indexes else []
        # A time series is sorted by its key and has a directory. The index would be many times as large as its rows.
        if key and not any(column.type.is_timestamp for column in key):
            specs.append(("", make_spec(layout, *(column.source for column in key))))
        found = layout.index_specs[None] = {name: spec for name, spec in specs if spec is not None}
    return found


def make_spec(layout: Layout, *sources: str) -> IndexSpec | None:
    """Return the specification of an index of columns and sub-columns, or None if one of them is unknown."""
    # This cache is shared with ``list_declared``, whose result is stored under the key None.
    found: IndexSpec | None = layout.index_specs.get(sources)
    if found is None:
        found = _resolve([IndexKey(sql="", source=source) for source in sources], layout)
        if len(layout.index_specs) < LAYOUT_SPECS_MAX:
            layout.index_specs[sources] = found
    return found


def _resolve(
    keys: Sequence[IndexKey], layout: Layout, allowance: Allowance | None = None, method: str = "btree"
) -> IndexSpec | None:
    """Return the specification of an index with these keys, or None if they no longer fit the table."""
    parts = resolve_parts(keys, layout, splits_arrays=True)
    if parts is None:
        return None
    if method in _LEXEME_METHODS and not any(part.has_elements for part in parts):
        # Such an index exists for searches, so it has only the lexemes of its first vector.
        if (vector := next((part for part in parts if part.type == TSVECTOR), None)) is not None:
            lexemes = KeyPart(
                source=vector.source,
                expression=vector.expression,
                type=TEXT,
                has_elements=True,
                form=Form.TEXT,
                has_lexemes=True,
            )
            parts = [lexemes]
    return IndexSpec(parts, allowance=allowance if any(part.expression for part in parts) else None)


def resolve_parts(keys: Sequence[IndexKey], layout: Layout, *, splits_arrays: bool) -> list[KeyPart] | None:
    """Return a part for each key, or None if a column is gone or no longer fits its expression."""
    parts: list[KeyPart] = []
    for key in keys:
        expression = _read_expression(key.expression, layout) if key.expression else None
        kind = _find_type(key.source, layout) if expression is None else expression.type
        if kind is None:
            return None
        # With the elements of two arrays, a row would have an entry for each pair.
        has_elements = splits_arrays and kind.kind is TypeKind.ARRAY and not any(part.has_elements for part in parts)
        kind = _without_fields(innermost(kind) if has_elements else kind)
        form = choose_form(kind)
        parts.append(KeyPart(source=key.source, expression=expression, type=kind, has_elements=has_elements, form=form))
    return parts


def _read_expression(encoded: bytes, layout: Layout) -> Expression | None:
    """Decode an expression. Return None if it was analyzed for other types, or is unknown to this version."""
    try:
        expression: Expression = _decode_expression(encoded)
    except msgspec.MsgspecError:
        return None
    for node in subexpressions(expression):
        if isinstance(node, Column):
            kind = _find_type(node.name, layout)
            if kind is None or _without_fields(kind) != _without_fields(node.type):
                return None
    return expression if is_immutable(expression) else None


def _find_type(source: str, layout: Layout) -> DataType | None:
    """Return the current type of a column or sub-column, or None if the table no longer has it."""
    leaf = layout.subcolumns.get(source)
    return leaf.type if leaf is not None and leaf.base in layout.types else layout.types.get(source)


def _without_fields(kind: DataType) -> DataType:
    """Return a type that stays the same when a writer adds a key to an object."""
    return OBJECT if kind.kind is TypeKind.OBJECT else kind


def _identify(expression: Expression, source_of: Callable[[Column], str]) -> bytes:
    """Return bytes that are equal for two expressions that compute the same from the same sources."""

    def rename(node: Expression) -> Expression:
        if isinstance(node, Cast) and node.type == TEXT and node.argument.type.kind is TypeKind.TEXT:
            return node.argument  # PostgreSQL prints lower(name) as lower((name)::text) if the column is a varchar.
        return Column(0, source_of(node), _without_fields(node.type)) if isinstance(node, Column) else node

    return msgspec.msgpack.encode(transform(expression, rename))
