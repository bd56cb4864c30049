"""Reuses the plan of a primary key lookup for statements that differ only in the key literal, such as ``SELECT a, b
FROM t WHERE id = 7``.

psycopg2, psql and other clients of the simple query protocol write each key into the SQL text, and compiling it costs
ten times as much as reading the row. Substituting the literal must be certain to be correct, so only one form is
recognized: columns of one table, with a WHERE clause that is a single equality of a column and a literal. The first
statement is compiled normally, and its plan shows whether the literal is the key and which type it has.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.plans import CompiledStatement, Plan, QueryPlan, key_read
from cratepy.model.plan.relations import KeyRead
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.values import INTEGER_RANGES

_NAME: Final = r'(?:\w+|"\w+")'
#: The quantifiers are possessive, so no text takes more than a few passes.
_KEY_LOOKUP: Final = re.compile(
    rf"""
    (\s*+ select \s++ [\w,.*"][\w\s,.*"]* \s from \s++ (?:{_NAME}\.)?({_NAME})
     \s++ where \s++ {_NAME}(?>\.{_NAME})?+ \s*+ = \s*+)
    ([0-9]{{1,18}} | '[ -&(-\[\]-~]*+')
    ((?>\s++ limit \s++ [0-9]++)?+ [\s;]*+)
    """,
    re.VERBOSE | re.IGNORECASE | re.ASCII,
)
_INTEGERS: Final = frozenset({TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER, TypeKind.BIGINT})
#: The characters that are stripped from both ends of a statement.
_STATEMENT_PADDING: Final = " \t\n\r\f\v;"

#: A cache key: the text before the literal, the text after it, and the session's view.
_Template = tuple[str, str, tuple[Any, ...]]


class KeyLookupCache:
    """A cache of key lookup plans by statement template. Its compiler clears it whenever plans become invalid."""

    def __init__(self, entries_max: int = limits.PLAN_CACHE_ENTRIES_MAX) -> None:
        self._known: OrderedDict[_Template, CompiledStatement] = OrderedDict()
        self._entries_max = entries_max

    def clear(self) -> None:
        self._known.clear()

    def find(self, text: str, view_key: tuple[Any, ...]) -> CompiledStatement | None:
        """Return the cached plan of the same template with this text's key substituted.

        Return None if there is none or the key has another type.
        """
        found = _KEY_LOOKUP.fullmatch(text) if self._known and len(text) <= limits.COMPILE_INLINE_CHARS_MAX else None
        if found is None:
            return None
        before, _, literal, after = found.groups()
        known = self._known.get((before, after, view_key))
        if known is None:
            return None
        plan = known.plan
        read = key_read(plan)
        assert isinstance(plan, QueryPlan)
        assert read is not None
        ((key,),) = read.keys
        assert isinstance(key, Literal)
        value = _parse_key(literal, key.type)
        if value is None:
            return None
        read = msgspec.structs.replace(read, keys=((Literal(value, key.type),),))
        plan = msgspec.structs.replace(plan, phases=(msgspec.structs.replace(plan.phases[0], relation=read),))
        return msgspec.structs.replace(known, text=text.strip(_STATEMENT_PADDING), plan=plan)

    def add(self, text: str, compiled: CompiledStatement, view_key: tuple[Any, ...], state: ClusterState) -> None:
        """Cache a compiled statement as a template if it is a simple lookup of one literal key."""
        read = key_read(compiled.plan)
        if read is None or read.filter is not None or read.key_list is not None or not _is_bare_key_read(compiled.plan):
            return
        found = _KEY_LOOKUP.fullmatch(text) if len(text) <= limits.COMPILE_INLINE_CHARS_MAX else None
        if found is None or len(read.keys) != 1 or len(read.keys[0]) != 1 or not compiled.is_cacheable:
            return
        before, table, literal, after = found.groups()
        # A view may apply further conditions to the key.
        names = {table.strip('"'), table.strip('"').lower()}
        if read.table.name not in names or any(view.name.name in names for view in state.views.values()):
            return
        (key,) = read.keys[0]
        # A literal that does not fit the column has another type, which the next literal may not share.
        if not isinstance(key, Literal) or key.type != _key_type(state, read):
            return
        if _parse_key(literal, key.type) != key.value:
            return
        self._known[before, after, view_key] = compiled
        if len(self._known) > self._entries_max:
            self._known.popitem(last=False)


def _is_bare_key_read(plan: Plan) -> bool:
    """Return True if the plan is only a key read, with no operator on top."""
    return isinstance(plan, QueryPlan) and isinstance(plan.phases[0].relation, KeyRead)


def _key_type(state: ClusterState, read: KeyRead) -> DataType | None:
    table = state.tables.get(read.table_uuid)
    if table is None or read.is_by_id or len(table.definition.primary_key) != 1:
        return None
    column = table.definition.column(table.definition.primary_key[0])
    return None if column is None else column.type


def _parse_key(literal: str, data_type: DataType) -> int | str | None:
    """Parse a literal as a key of the given type. Return None if it needs the full compiler."""
    if literal[0] == "'":
        return literal[1:-1] if data_type.kind == TypeKind.TEXT and data_type.length is None else None
    value = int(literal)
    return value if data_type.kind in _INTEGERS and value <= INTEGER_RANGES[data_type.kind][1] else None
