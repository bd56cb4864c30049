"""Names output columns and formats expressions as CrateDB does.

Both work on the syntax tree, so that the user's spelling is preserved. A call is named after its function and a column
after itself. Anything else is named by its formatted text: ``(a + 1)``, ``CAST(x AS int)``, ``o['a']``. The rules are
those of CrateDB's ``ExpressionFormatter``, as observed in its results.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, assert_never

from cratepy.model.catalog.names import quote_identifier
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.sql.parse import tree
from cratepy.sql.parse.tree import Node
from cratepy.types.data_types import DOUBLE, TypeKind
from cratepy.types.float_format import float_text
from cratepy.types.pg_names import short_type_name
from cratepy.types.registry import TYPE_NAMES

_POSTGRES_NAMES: Final[dict[type, str]] = {
    tree.ArrayNode: "array",
    tree.ArraySubquery: "array",
    tree.ExistsNode: "exists",
    tree.RowNode: "row",
}


def output_name(node: Node) -> str:
    """Return the name of an output column that has no alias."""
    match node:
        case tree.Name():
            return node.parts[-1]
        case tree.Function(name=("if",)) | tree.Function(name=("extract",)):
            return format_syntax_node(node)
        case tree.Function():
            return node.label or node.name[-1]
        case tree.MatchNode():
            return "match"
        case tree.Binary(operator="||"):
            return "op_||"
        case tree.Binary(operator="&&"):
            return "array_overlap"
        case tree.IsTruth():
            return "op_is"
        case _:
            return format_syntax_node(node)


def item_name(node: Node, *, is_postgres: bool) -> str:
    """Return the name of an item of a select list that has no alias, by PostgreSQL's rules or else by CrateDB's."""
    return (_postgres_name(node) or _postgres_fallback_name(node)) if is_postgres else output_name(node)


def _postgres_name(node: Node) -> str | None:
    """Return the name that PostgreSQL takes from a column or a function, which also passes through casts and CASE."""
    match node:
        case tree.Name():
            return node.parts[-1]
        case tree.Function():
            return node.label or node.name[-1]
        case tree.CastNode():
            return _postgres_name(node.operand)
        case tree.CaseNode():
            return None if node.default is None else _postgres_name(node.default)
        case tree.Subscript(index=tree.StringLiteral()) | tree.MatchNode():
            return output_name(node)
        case tree.Subscript() | tree.Slice():
            return _postgres_name(node.base)
        case tree.FieldOf():
            return node.field
        case tree.Binary(operator="overlaps"):
            return "overlaps"
        case tree.Star(qualifier=(*_, relation)):
            return relation
        case tree.ScalarSubquery(query=tree.Query(body=tree.Select(items=(item,)))):
            return item.alias or item_name(item.expression, is_postgres=True)
    return _POSTGRES_NAMES.get(type(node))


def _postgres_fallback_name(node: Node) -> str:
    """Return PostgreSQL's name for an expression in which :func:`_postgres_name` finds none."""
    if isinstance(node, tree.CastNode):
        known = DOUBLE if node.type.name == "float" else TYPE_NAMES.get(node.type.name)
        return node.type.name if known is None or "char" in node.type.name else short_type_name(known)
    return (
        "case"
        if isinstance(node, tree.CaseNode)
        else "interval"
        if isinstance(node, tree.IntervalLiteral)
        else "?column?"
    )


#: A function that qualifies a column name with its relation. Passing one selects the style of error messages, in which
#: types are in upper case too.
Qualify = Callable[[tuple[str, ...]], str]


def format_syntax_node(node: Node, qualify: Qualify | None = None) -> str:
    """Format an expression as SQL text: as in error messages if ``qualify`` is given, otherwise as in output names."""
    match node:
        case tree.NullLiteral():
            return "NULL"
        case tree.BooleanLiteral():
            return "true" if node.value else "false"
        case tree.NumberLiteral():
            return _format_number(node.text)
        case tree.StringLiteral():
            return quote_literal(node.value)
        case tree.BitStringLiteral():
            return f"B'{node.text}'"
        case tree.IntervalLiteral():
            if qualify is not None and node.unit is None:
                return f"cast({quote_literal(node.text)} AS INTERVAL)"
            return _format_interval(node)
        case tree.ParameterNode():
            return f"${node.index + 1}"
        case tree.DefaultKeyword():
            return "DEFAULT"
        case tree.Name():
            return quote_identifier(node.parts[-1]) if qualify is None else qualify(node.parts)
        case tree.Star():
            return ".".join((*node.qualifier, "*"))
        case tree.Unary(operator="not", operand=tree.Binary(operator="~" | "~*" as operator) as inner):
            return f"({format_syntax_node(inner.left, qualify)} !{operator} {format_syntax_node(inner.right, qualify)})"
        case tree.Unary():
            return (
                f"(NOT {format_syntax_node(node.operand, qualify)})"
                if node.operator == "not"
                else f"{node.operator} {format_syntax_node(node.operand, qualify)}"
            )
        case tree.Binary():
            return (
                f"({format_syntax_node(node.left, qualify)} {node.operator} {format_syntax_node(node.right, qualify)})"
            )
        case tree.Logic():
            return _format_and_or(node, qualify)
        case tree.Function():
            return _format_call(node, qualify)
        case tree.CastNode():
            word = "TRY_CAST" if node.is_try else "CAST"
            if qualify is not None:
                return (
                    f"{word.lower()}({format_syntax_node(node.operand, qualify)} AS {canonical_type_text(node.type)})"
                )
            return f"{word}({format_syntax_node(node.operand)} AS {type_text(node.type)})"
        case tree.CaseNode():
            return _format_case(node, qualify)
        case tree.Subscript():
            return f"{format_syntax_node(node.base, qualify)}[{format_syntax_node(node.index, qualify)}]"
        case tree.Slice():
            low = "" if node.low is None else format_syntax_node(node.low, qualify)
            high = "" if node.high is None else format_syntax_node(node.high, qualify)
            return f"{format_syntax_node(node.base, qualify)}[{low}:{high}]"
        case tree.FieldOf():
            return f"({format_syntax_node(node.base, qualify)}).{'*' if node.field == tree.ALL_FIELDS else node.field}"
        case tree.ArrayNode():
            return f"[{', '.join(format_syntax_node(item, qualify) for item in node.items)}]"
        case tree.ObjectNode():
            entries = sorted(node.entries, key=_entry_name)
            if qualify is not None:
                return (
                    "{" + ", ".join(f"{name} = {format_syntax_node(value, qualify)}" for name, value in entries) + "}"
                )
            return "{" + ", ".join(f'"{name}"= {format_syntax_node(value)}' for name, value in entries) + "}"
        case tree.RowNode():
            return f"({', '.join(format_syntax_node(item, qualify) for item in node.items)})"
        case tree.ScalarSubquery():
            return f"({query_text(node.query)})"
        case tree.SubqueryColumn():
            return f"({query_text(node.subquery.query)}).f{node.index + 1}"
        case tree.ArraySubquery():
            return f"ARRAY({query_text(node.query)})"
        case tree.ExistsNode():
            return f"EXISTS ({query_text(node.query)})"
        case tree.MatchNode():
            return "MATCH"
        case (
            tree.IsNull()
            | tree.IsTruth()
            | tree.IsDistinct()
            | tree.Between()
            | tree.InItems()
            | tree.InSubquery()
            | tree.Like()
            | tree.Quantified()
        ):
            return _format_predicate(node, qualify)
        case _:
            assert_never(node)


def _entry_name(entry: tuple[str, Node]) -> str:
    """Return the key of an entry of an object literal."""
    return entry[0]


def _format_predicate(
    node: tree.IsNull
    | tree.IsTruth
    | tree.IsDistinct
    | tree.Between
    | tree.InItems
    | tree.InSubquery
    | tree.Like
    | tree.Quantified,
    qualify: Qualify | None,
) -> str:
    match node:
        case tree.IsNull():
            return f"({format_syntax_node(node.operand, qualify)} IS {'NOT ' if node.is_negated else ''}NULL)"
        case tree.IsTruth():
            word = {True: "TRUE", False: "FALSE", None: "UNKNOWN"}[node.value]
            return f"({format_syntax_node(node.operand, qualify)} IS {'NOT ' if node.is_negated else ''}{word})"
        case tree.IsDistinct():
            word = "IS NOT DISTINCT FROM" if node.is_negated else "IS DISTINCT FROM"
            return f"({format_syntax_node(node.left, qualify)} {word} {format_syntax_node(node.right, qualify)})"
        case tree.Between():
            text = (
                f"({format_syntax_node(node.operand, qualify)} BETWEEN {format_syntax_node(node.low, qualify)} "
                f"AND {format_syntax_node(node.high, qualify)})"
            )
            return _format_negation(text, node.is_negated)
        case tree.InItems():
            items = ", ".join(format_syntax_node(item, qualify) for item in node.items)
            return _format_negation(f"({format_syntax_node(node.operand, qualify)} IN ({items}))", node.is_negated)
        case tree.InSubquery():
            return _format_negation(
                f"({format_syntax_node(node.operand, qualify)} IN ({query_text(node.query)}))", node.is_negated
            )
        case tree.Like():
            word = "SIMILAR TO" if node.is_similar else "ILIKE" if node.is_insensitive else "LIKE"
            escape = "" if node.escape is None else f" ESCAPE {format_syntax_node(node.escape, qualify)}"
            return _format_negation(
                (
                    f"({format_syntax_node(node.operand, qualify)} {word} "
                    f"{format_syntax_node(node.pattern, qualify)}{escape})"
                ),
                node.is_negated,
            )
        case tree.Quantified():
            right = (
                f"({query_text(node.right)})"
                if isinstance(node.right, tree.Query)
                else format_syntax_node(node.right, qualify)
            )
            left, quantifier = format_syntax_node(node.left, qualify), node.quantifier.upper()
            if node.operator.endswith("like"):
                return f"({left} {node.operator.upper()} {quantifier} ({right}) )"
            return f"{left} {node.operator} {quantifier}({right})"
        case _:
            assert_never(node)


def _format_negation(text: str, is_negated: bool) -> str:
    """Wrap the text in ``(NOT …)`` if ``is_negated`` is set."""
    return f"(NOT {text})" if is_negated else text


def _format_and_or(node: tree.Logic, qualify: Qualify | None) -> str:
    word = f" {node.operator.upper()} "
    text = format_syntax_node(node.operands[0], qualify)
    for operand in node.operands[1:]:
        text = f"({text}{word}{format_syntax_node(operand, qualify)})"
    return text


def _format_call(node: tree.Function, qualify: Qualify | None) -> str:
    name = ".".join(node.name)
    if name == "extract" and len(node.arguments) == 2 and isinstance(node.arguments[0], tree.StringLiteral):
        return f"EXTRACT({node.arguments[0].value.upper()} FROM {format_syntax_node(node.arguments[1], qualify)})"
    if name == "if" and qualify is None:
        name = "IF"
    if node.without_parentheses:
        return name
    inner = "*" if node.is_star else ", ".join(format_syntax_node(argument, qualify) for argument in node.arguments)
    return f"{name}({'DISTINCT ' if node.is_distinct else ''}{inner})"


def _format_case(node: tree.CaseNode, qualify: Qualify | None) -> str:
    parts = ["CASE"]
    if node.operand is not None:
        parts.append(format_syntax_node(node.operand, qualify))
    for condition, value in node.branches:
        parts.append(f"WHEN {format_syntax_node(condition, qualify)} THEN {format_syntax_node(value, qualify)}")
    if node.default is not None:
        parts.append(f"ELSE {format_syntax_node(node.default, qualify)}")
    return f"({' '.join([*parts, 'END'])})"


def _format_number(text: str) -> str:
    """Return the canonical spelling of a number literal."""
    if text.isdigit():
        return str(int(text))
    return float_text(float(text))


def _format_interval(node: tree.IntervalLiteral) -> str:
    if node.unit is None:
        return f"CAST({quote_literal(node.text)} AS interval)"
    end = "" if node.end is None else f" TO {node.end.upper()}"
    sign = "-" if node.is_negative else ""
    return f"INTERVAL {sign}{quote_literal(node.text)} {node.unit.upper()}{end}"


def type_text(written: tree.TypeName) -> str:
    """Format a type name as it was written, for a CAST in an output name."""
    name = f'"{written.name}"' if written.is_quoted else written.name
    if written.arguments:
        name += f"({', '.join(str(argument) for argument in written.arguments)})"
    for _ in range(written.depth):
        name = f"ARRAY({name})"
    return name


def canonical_type_text(written: tree.TypeName) -> str:
    """Format a type for an error message: its canonical name, in upper case."""
    known = TYPE_NAMES.get(written.name)
    if known is None:
        return written.name.upper()
    name = (known.name if known.named else known.kind).upper()
    if written.arguments:
        name += f"({', '.join(str(argument) for argument in written.arguments)})"
    if known.kind == TypeKind.OBJECT:
        name += f"({(written.policy or 'dynamic').upper()})"
    for _ in range(written.depth):
        name = f"ARRAY({name})"
    return name


def query_text(query: tree.Query) -> str:
    """Format a subquery in abbreviated form, for an output name."""
    body = query.body
    if not isinstance(body, tree.Select):
        return "SELECT …"
    items = ", ".join(format_syntax_node(item.expression) for item in body.items)
    tables = ", ".join(table.parts[-1] for table in body.tables if isinstance(table, tree.TableName))
    text = f"SELECT {'DISTINCT ' if body.is_distinct else ''}{items}"
    if tables:
        text += f" FROM {tables}"
    if body.where is not None:
        text += f" WHERE {format_syntax_node(body.where)}"
    return text
