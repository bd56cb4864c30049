"""Analyzes INDEX clauses: on a column, on a sub-column, and named indexes over several columns.

Column definitions exist only for top-level columns, so an index on a sub-column (``o OBJECT AS (a TEXT INDEX USING
fulltext)``) is stored as a named index whose name is the sub-column's path. The custom analyzers that indexes use are
copied into the table, so that redefining an analyzer changes no table.

Error messages follow CrateDB's ``TableElementsAnalyzer``. As in CrateDB, an unknown index method on a column means
``plain``, and options other than the analyzers have no effect, which a notice says.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from cratepy.errors import Fault, SQLParseError, UnsupportedFeature
from cratepy.functions.analysis.analyzers import DEFAULT_ANALYZER, has_log_words
from cratepy.functions.analysis.query_analyzers import describe_missing_search_analyzer
from cratepy.functions.analysis.versions import has_first_version
from cratepy.model.catalog.full_text import AnalyzerDefinition, IndexDefinition, subcolumn_path
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.naming import format_syntax_node
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.analyze.similar_names import unknown_column
from cratepy.sql.parse import statement_tree, tree
from cratepy.types.data_types import DataType, TypeKind, innermost


def column_index(
    context: Context, written: statement_tree.ColumnDef, kind: DataType
) -> tuple[str, str | None, str | None]:
    """Return a column's index method, analyzer and search analyzer. Raise SQLParseError if its type does not suit.

    The method is "fulltext", "off", or "plain" for anything else. The analyzer is None unless the method is "fulltext".
    """
    if written.index is None:
        return "plain", None, None
    if written.index == "off":
        if kind.kind == TypeKind.OBJECT:
            raise SQLParseError(f'INDEX constraint cannot be used on columns of type "object": `{written.name}`')
        return "off", None, None
    if written.index != "fulltext":
        if innermost(kind).kind == TypeKind.TEXT:
            context.notices += _describe_plain_options(written.index_options)
        return "plain", None, None
    inner = innermost(kind)
    if inner.kind != TypeKind.TEXT or inner.length is not None:
        raise SQLParseError(
            f"Can't use an Analyzer on column {written.name} because analyzers are only allowed on columns of type "
            '"text" of the unbound length limit.'
        )
    return "fulltext", *_resolve_analyzers(context, written.name, written.index_options)


def _resolve_analyzers(context: Context, name: str, options: Iterable[tuple[str, tree.Node]]) -> tuple[str, str | None]:
    """Return the analyzer and the search analyzer in the options of an index. Raise if the first is unknown."""
    given = {option: evaluate_constant(context, value) for option, value in options}
    analyzer = str(given.pop("analyzer", DEFAULT_ANALYZER))
    searching = None
    if "search_analyzer" in given and context.target.has_search_analyzers:
        searching = str(given.pop("search_analyzer"))
        if not context.catalog.has_analyzer(searching):
            context.notices.append(describe_missing_search_analyzer(searching))
    context.notices += [f"The option {option} of a full-text index has no effect" for option in given]
    if not context.catalog.has_analyzer(analyzer):
        raise SQLParseError(f'Analyzer "{analyzer}" not found for column "{name}"')
    if has_log_words([analyzer], context.catalog.state.analyzers.values()):
        context.require("The analyzer {}", analyzer)
    if not has_first_version(analyzer, context.catalog.state.analyzers.values()):
        context.require("This use of the analyzer {}", analyzer)  # An older master would accept it.
    return analyzer, searching


def _describe_plain_options(options: Iterable[tuple[str, tree.Node]]) -> list[str]:
    return [f"The option {option} of a plain index has no effect" for option, _ in options]


def nested_indexes(context: Context, written: tree.TypeName | None, path: str) -> list[IndexDefinition]:
    """Return the full-text indexes on the sub-columns of an object type. ``path`` is the path of the object."""
    found: list[IndexDefinition] = []
    for part in () if written is None else written.columns or ():
        found += subcolumn_indexes(context, part, subcolumn_path(path, part.name))
    return found


def subcolumn_indexes(context: Context, part: statement_tree.ColumnDef, path: str) -> list[IndexDefinition]:
    """Return the full-text indexes on one sub-column and on those nested in it."""
    from cratepy.sql.analyze.ddl.column_definitions import resolve_column_type

    if part.index in ("fulltext", "off") and part.type is not None:
        kind = resolve_column_type(context, part)
        index, analyzer, searching = column_index(context, part, kind)
        if index == "fulltext":
            return [IndexDefinition(oid=0, name=path, columns=(path,), analyzer=analyzer, search_analyzer=searching)]
    return nested_indexes(context, part.type, path)


def named_indexes(
    context: Context, written: Sequence[statement_tree.IndexDef], columns: Sequence[ColumnDefinition]
) -> list[IndexDefinition]:
    """Analyze the ``INDEX name USING method (column, …)`` clauses. Raise ColumnUnknown or SQLParseError."""
    taken = {column.name for column in columns}
    found: list[IndexDefinition] = []
    for index in written:
        if index.name in taken:
            raise SQLParseError(f'column "{index.name}" specified more than once', fault=Fault.DUPLICATE_COLUMN)
        taken.add(index.name)
        method = index.method.lower()
        if method not in ("fulltext", "plain"):
            raise UnsupportedFeature(f"INDEX {index.name} USING {index.method} is not supported")
        analyzer = searching = None
        if method == "fulltext":
            analyzer, searching = _resolve_analyzers(context, index.name, index.options)
        else:
            context.notices += _describe_plain_options(index.options)
        sources = tuple(_resolve_index_source(index.name, node, columns) for node in index.columns)
        found.append(
            IndexDefinition(
                oid=0, name=index.name, columns=sources, method=method, analyzer=analyzer, search_analyzer=searching
            )
        )
    return found


def _resolve_index_source(index: str, node: tree.Node, columns: Sequence[ColumnDefinition]) -> str:
    """Return the path of a column or sub-column that a named index covers, after checking that it is text."""
    name, kind = _path_and_type(node, columns)
    if kind is None:
        raise unknown_column(name, (column.name for column in columns))
    if innermost(kind).kind != TypeKind.TEXT:
        raise SQLParseError(
            f"INDEX source columns require `string` types. Cannot use `{name}` ({kind.name}) as source for `{index}`"
        )
    return name


def _path_and_type(node: tree.Node, columns: Sequence[ColumnDefinition]) -> tuple[str, DataType | None]:
    """Return the path and type of a column or sub-column reference. The type is None if it does not resolve."""
    match node:
        case tree.Name(parts=(name,)):
            return name, next((column.type for column in columns if column.name == name), None)
        case tree.Subscript(index=tree.StringLiteral(value=part)):
            path, base = _path_and_type(node.base, columns)
            while base is not None and base.kind == TypeKind.ARRAY:
                base = base.element
            return subcolumn_path(path, part), base.field(
                part
            ) if base is not None and base.kind == TypeKind.OBJECT else None
        case _:
            return format_syntax_node(node), None


def custom_analyzers(
    context: Context, columns: Iterable[ColumnDefinition], indexes: Iterable[IndexDefinition]
) -> tuple[AnalyzerDefinition, ...]:
    """Return the current definitions of the custom analyzers that the columns and indexes use."""
    names = dict.fromkeys([*(column.analyzer for column in columns), *(index.analyzer for index in indexes)])
    known = context.catalog.state.analyzers
    return tuple(known[name] for name in names if name in known)
