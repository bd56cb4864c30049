"""Converts the rows of a long INSERT … VALUES (``parse.long_values``) into columns of values, chunk by chunk.

Each value takes the first of three ways that applies:

1. A literal, also with a cast to its column's own type, is converted with the others of its column. An array of
   integers or strings is read directly.
2. Any other value is parsed and analyzed like one of a short statement. If that gives a constant, its value is kept.
3. Otherwise the expression is kept, and evaluated when the statement runs.

For an integer column, ``1::integer`` takes the first way and ``$1`` the third. Start at ``read_long_values``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any, Final

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.model.catalog.inferred_types import takes_raw_values
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.expressions import Expression, Literal
from cratepy.resources.work_budget import allow_for_values
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.dml.literal_columns import convert_literal_columns, needs_analysis
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.parse import tree
from cratepy.sql.parse.literal_rows import LITERAL, convert_literals
from cratepy.sql.parse.long_values import ESCAPED_STRING, list_values, parse_value_text
from cratepy.sql.parse.statement_tree import LongValues
from cratepy.sql.parse.tokens import decode_escapes
from cratepy.types.data_types import BOOLEAN, DATETIME_KINDS, DOUBLE, NUMERIC, TEXT, DataType, TypeKind
from cratepy.types.memory_checks import reserve
from cratepy.types.values import INTEGER_RANGES

#: The memory that it takes to write one value and one row of a long INSERT, apart from the characters.
INSERT_VALUE_BYTES: Final = 32
INSERT_ROW_BYTES: Final = 200
#: Analyzes a value, given its column's name and type, its syntax and the number of its row.
AnalyzeValue = Callable[[str, DataType, tree.Node, int], Expression]

_TYPE: Final = r"[a-z_][\w ]*+(?:\([\d, ]++\))?[a-z ]*+"
#: Matches a literal with at most one cast, in any of its three spellings.
_CAST_LITERAL: Final = re.compile(
    rf"(?P<call>cast\s*+\(\s*+)?(?:(?P<prefix>(?:date|time|timestamp|timestamptz|jsonb|uuid)\b[a-z ]*?) ++(?=')|)"
    rf"(?P<literal>{LITERAL}|{ESCAPED_STRING})(?(call)\s++as\s++|(?:\s*+::\s*+|\Z))(?P<type>{_TYPE})?(?(call)\))",
    re.ASCII | re.DOTALL | re.IGNORECASE,
)
_STRING: Final = re.compile(r"'((?>[^']++|'')*+)'")
_ARRAY: Final = r"(?i:array\s*+)?\[(\s*+{0}\s*+(?>,\s*+{0}\s*+)*+)\]"
_STRING_ARRAY: Final = re.compile(_ARRAY.format(_STRING.pattern), re.ASCII)
_INTEGER_ARRAY: Final = re.compile(_ARRAY.format(r"-?\d{1,19}+"), re.ASCII)
#: The types to which a cast of a string does the same as assigning the string.
_READ_FROM_STRINGS: Final = DATETIME_KINDS | {
    TypeKind.TEXT,
    TypeKind.NUMERIC,
    TypeKind.TIME,
    TypeKind.UUID,
    TypeKind.IP,
    TypeKind.JSONB,
}


def read_long_values(values: LongValues, columns: Sequence[LongColumn]) -> None:
    """Add all rows to the columns. Raise CircuitBreaking if the node lacks the memory to keep or to write them."""
    count = 0
    for chunk in values.chunks:
        start, end, is_simple = chunk
        allow_for_values(end - start)
        reserve("an INSERT", 0, work_bytes=end - start + limits.INSERT_CHUNK_VALUES * INSERT_ROW_BYTES)
        texts = list_values(values.source, chunk)
        for first, column in enumerate(columns):

            def parse(text: str, row: int, first: int = first, start: int = start) -> tree.Node:
                return values.with_parameters.get(row * values.width + first) or parse_value_text(
                    text, values.source, start
                )

            column.extend(texts[first :: values.width], parse, is_simple=is_simple)
        count += len(texts)
    rows = count // values.width
    reserve("an INSERT", len(values.source), work_bytes=count * INSERT_VALUE_BYTES + rows * INSERT_ROW_BYTES)


class LongColumn:
    """The values of one target, as far as they have been read."""

    def __init__(
        self, context: Context, table: TableDefinition, name: str, kind: DataType, analyze_value: AnalyzeValue
    ) -> None:
        self._context, self._table, self._name, self._kind = context, table, name, kind
        self._analyze_value = analyze_value
        column = table.column(name)
        self._is_declared = column is not None and not takes_raw_values(column) and kind.kind != TypeKind.UNDEFINED
        # The limits of a numeric or a varchar are checked by the assignment. A cast with a length would cut a string.
        self._own_types = {TypeKind.NUMERIC: (kind, NUMERIC), TypeKind.TEXT: (TEXT,)}.get(kind.kind, (kind,))
        self._is_own_type: dict[str, bool] = {}
        #: The value of each row, or NULL if it is in ``computed``.
        self.values: list[Any] = []
        #: For each chunk that has expressions, their rows and the expressions.
        self.computed: list[tuple[list[int], list[Expression]]] = []
        self.has_only_defaults = True
        self.has_decimals = False

    def extend(self, texts: list[str], parse: Callable[[str, int], tree.Node], *, is_simple: bool) -> None:
        """Add the values with these texts, which are all literals if ``is_simple``. ``parse`` also takes the row."""
        self.has_only_defaults = self.has_only_defaults and all(text.lower() == "default" for text in texts)
        first = len(self.values)
        self.values += [None] * len(texts)
        literals: Sequence[str | None] = texts if is_simple else list(map(self._find_literal, texts))
        places = [place for place, text in enumerate(literals) if text is not None]
        converted = self._convert([text for text in literals if text is not None]) if places else None
        if converted is not None and len(converted) == len(texts):
            self.values[first:] = converted
            return
        for place, value in zip(places, converted or (), strict=False):
            self.values[first + place] = value
        others = (place for place, text in enumerate(literals) if text is None or converted is None)
        self._analyze({first + place: texts[place] for place in others}, parse)

    def _find_literal(self, text: str) -> str | None:
        """Return a simple literal that gives the column the same value as the text, or None."""
        found = _CAST_LITERAL.fullmatch(text)
        if found is None:
            return None
        _, prefix, literal, written = found.groups()
        if literal[0] in "eE":
            try:
                literal = "'" + decode_escapes(literal, 2, len(literal) - 1).replace("'", "''") + "'"
            except CrateError:
                return None
        if prefix is None and written is None:
            return literal if found.end("literal") == len(text) else None
        return literal if not (prefix and written) and self._drops_cast(literal, prefix or written) else None

    def _drops_cast(self, literal: str, written: str) -> bool:
        """Return True if the cast of the literal to the written type does nothing that its assignment does not."""
        if (is_own := self._is_own_type.get(written)) is None:
            if len(self._is_own_type) >= limits.INSERT_CHUNK_VALUES:
                self._is_own_type.clear()
            is_own = self._is_own_type[written] = self._is_declared and self._resolve(written) in self._own_types
        kind = self._kind
        if not is_own or literal[0] in "nN":  # NULL
            return is_own
        if literal[0] == "'":
            return kind.kind in _READ_FROM_STRINGS
        if literal[0] in "tTfF":  # TRUE or FALSE
            return kind == BOOLEAN
        return kind == DOUBLE or kind.kind == TypeKind.NUMERIC or (kind.is_integer and literal.lstrip("-").isdigit())

    def _resolve(self, written: str) -> DataType | None:
        """Return the type with this name, or None if the text is not just the name of a type."""
        try:
            node = parse_value_text(f"NULL::{written}", "", 0)
            is_cast = isinstance(node, tree.CastNode)
            return ExpressionAnalyzer(self._context, Scope(), clause="VALUES").analyze(node).type if is_cast else None
        except CrateError:
            return None

    def _convert(self, literals: list[str]) -> list[Any] | None:
        """Convert simple literals together. Return None if they have to be analyzed one by one."""
        # The type of a new column is inferred from the expressions of all its values.
        rows = None if self._kind.kind == TypeKind.UNDEFINED else convert_literals([literals])
        if rows is None or needs_analysis(self._context, [self._kind], rows):
            return None
        self.has_decimals = self.has_decimals or "n" in rows.kinds[0]
        return convert_literal_columns(self._context, self._table, (self._name,), [self._kind], rows)[0]

    def _read_array(self, text: str) -> list[Any] | None:
        """Return the value of an array of integers or strings that need no cast, and None for any other text."""
        element = self._kind.element
        if element is None or not self._is_declared:
            return None
        if element == TEXT and _STRING_ARRAY.fullmatch(text):
            return [item.replace("''", "'") for item in _STRING.findall(text)]
        if element.is_integer and (found := _INTEGER_ARRAY.fullmatch(text)):
            items, (low, high) = list(map(int, found[1].split(","))), INTEGER_RANGES[element.kind]
            return items if low <= min(items) and max(items) <= high else None
        return None

    def _analyze(self, texts: dict[int, str], parse: Callable[[str, int], tree.Node]) -> None:
        """Analyze the values of these rows. Equal texts are analyzed once, unless a ``?`` may make them differ."""
        known: dict[str, Expression] = {}
        rows: list[int] = []
        expressions: list[Expression] = []
        for row, text in texts.items():
            if (items := self._read_array(text)) is not None:
                self.values[row] = items
                continue
            if (expression := known.get(text)) is None or "?" in text:
                expression = known[text] = self._analyze_value(self._name, self._kind, parse(text, row), row + 1)
            if isinstance(expression, Literal) and self._is_declared:
                self.values[row] = expression.value
            else:
                rows.append(row)
                expressions.append(expression)
        if rows:
            self.computed.append((rows, expressions))
