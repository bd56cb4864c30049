"""Analyzes MATCH and ``knn_match`` predicates into boolean columns of a scan, and ``highlight`` of their words.

A MATCH over columns of one table becomes a virtual column of that table's scan (``model.plan.relations.TextMatch``).
Every rule that moves predicates therefore treats it like any other boolean, under OR and NOT, in joins and in
subqueries. The optimizer turns the matches that every row must satisfy into full-text index queries.

A column without a full-text index is compared for equality, as in CrateDB, whose plain index has one term per value. A
MATCH on a shape is ``intersects``, ``within`` or ``disjoint``, evaluated row by row because shapes have no index. Error
messages follow CrateDB's ``ExpressionAnalyzer``, ``MatchPredicate`` and ``OptionParser``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec

from cratepy.errors import BadRequest, ColumnUnknown, SQLParseError, UnsupportedFeature
from cratepy.functions.analysis.analyzers import (
    DEFAULT_ANALYZER,
    LOGS_ANALYZER,
    find_analyzer,
    has_log_words,
    is_builtin,
)
from cratepy.functions.analysis.languages import describe_missing_stemmer
from cratepy.functions.analysis.match_options import (
    SENT_ANALYZERS,
    check_option_names,
    describe_ignored_options,
    match_options,
)
from cratepy.functions.analysis.query_analyzers import SentAnalyzers, describe_missing_search_analyzer
from cratepy.functions.analysis.search_terms import analyze_term
from cratepy.functions.analysis.similar_values import IS_SIMILAR
from cratepy.functions.analysis.snippets import DEFAULT_LENGTH, HIGHLIGHT, Search, Searches
from cratepy.functions.analysis.versions import has_first_version
from cratepy.model.catalog.full_text import AnalyzerDefinition, IndexedSource, subcolumn_path
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.catalog.subcolumns import Subcolumn, subcolumns_of
from cratepy.model.plan.expressions import Call, Column, Expression, Literal, OuterColumn, is_null_literal
from cratepy.model.plan.relations import (
    NEAREST,
    Apply,
    Filter,
    Item,
    Join,
    Limit,
    Project,
    ProjectSet,
    Relation,
    Scan,
    Sort,
    TextMatch,
    WindowCalculation,
    children,
    with_children,
)
from cratepy.model.plan.walk import has_columns, operators, subexpressions
from cratepy.model.settings.values import text_value
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer, compare, negate_if
from cratepy.sql.analyze.expression.naming import format_syntax_node
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.analyze.query.scope import (
    DerivedSource,
    Scope,
    Source,
    TableSource,
    as_outer,
    matches_qualifier,
    with_match,
)
from cratepy.sql.parse import tree
from cratepy.sql.parse.search_syntax import Term
from cratepy.sql.plan.formatting import expression_text
from cratepy.sql.plan.subqueries import is_self_contained
from cratepy.support.records import dataclass
from cratepy.types.data_types import BOOLEAN, DOUBLE, GEO_SHAPE, INTEGER, TEXT, DataType, TypeKind, array_of, innermost

_CLAUSE_ERRORS: Final = {
    "the select list": "match predicate cannot be selected",
    "GROUP BY": "match predicate cannot be used in a GROUP BY clause",
    "ORDER BY": "match predicate cannot be used in an ORDER BY clause",
    "HAVING": "match predicate cannot be used in a HAVING clause",
}

#: The analyzers whose indexes can find exactly the words of a search.
PLAIN_ANALYZERS: Final = (LOGS_ANALYZER, "standard", "default")
_SHAPE_KINDS: Final = ("disjoint", "intersects", "within")


@dataclass(frozen=True, slots=True)
class _Target:
    """A column or named index in a MATCH. ``depth`` is the number of query levels between its table and the MATCH."""

    source: Source
    definition: TableDefinition
    depth: int
    #: The name as EXPLAIN prints it.
    name: str
    type: DataType
    #: The physical name of the index, or None if the column has no full-text index.
    index: str | None
    #: The boost, as an expression if its value is known only at execution time.
    boost: float | Expression | None
    node: tree.Node
    #: The column's id if the source is a subquery.
    column_id: int


def analyze_match(a: ExpressionAnalyzer, node: tree.MatchNode) -> Expression:
    """Analyze MATCH into a virtual column of the table's scan, or into comparisons for unindexed columns.

    Raise SQLParseError or UnsupportedFeature if it is invalid.
    """
    if a.clause not in ("WHERE", "ON"):
        raise UnsupportedFeature(_CLAUSE_ERRORS.get(a.clause, f"match predicate cannot be used in {a.clause}"))
    targets = [_resolve_target(a, column, boost) for column, boost in node.columns]
    _check_types(targets)
    if any(target.source is not targets[0].source for target in targets):
        raise SQLParseError("Must not use columns from more than 1 relation inside the MATCH predicate")
    if targets[0].type == GEO_SHAPE:
        return _analyze_shape_match(a, node, targets)
    kind, options, late = _analyze_options(a, node, targets[0].definition)
    term = _analyze_term(a, node.term)
    settings = {name: Literal(value, TEXT) for name, value in options} | dict(late)
    predicates = [_match_whole_value(a, target, term, settings) for target in targets if target.index is None]
    if predicates and kind == "phrase_prefix":
        bare = next(target.name for target in targets if target.index is None)
        raise UnsupportedFeature(f"Column {bare} has no fulltext index, so MATCH can only compare it")
    indexed = [target for target in targets if target.index is not None]
    for analyzer in filter(None, map(_find_target_analyzer, indexed)):
        a.context.notices += describe_missing_stemmer(analyzer)
    if indexed:
        options += _send_analyzers(a, indexed, settings.get("analyzer"))
        scored = targets if a.context.target.has_plain_scores else indexed
        predicates.append(_add_fulltext_match(a, scored, term, kind, options, late))
    elif a.context.target.has_plain_scores and _can_change_order(a, node) and not has_columns(term):
        _add_fulltext_match(a, targets, a.call("coalesce", [term, Literal("", TEXT)], node), kind, options, late)
    result = predicates[0]
    for predicate in predicates[1:]:
        result = Call("op_or", (result, predicate), BOOLEAN)
    return result


def _can_change_order(a: ExpressionAnalyzer, node: tree.MatchNode) -> bool:
    """Return True if the scores of a MATCH of plain columns can change the order of the rows.

    Any other is left as a comparison, which a key or an index can answer.
    """
    options = {name.lower() for name, _ in node.options}
    if len(node.columns) > 1 or "fuzziness" in options or id(node) in a.filter_alternatives:
        return True
    return (node.columns[0][1] is not None or "boost" in options) and a.filter_operands != {id(node)}


def _find_plain_source(target: _Target) -> str:
    """Return the name by which a scan reads the column or sub-column."""
    parts, keys = _split_subscripts(target.node)
    columns = {f"c{column.oid}": column for column in target.definition.columns}
    if isinstance(target.source, TableSource):
        name = target.source.real_name(parts[-1])
        base = next(source for source, column in columns.items() if column.name == name)
    else:
        scanned = _trace_to_scan(target.source.built, target.column_id)
        assert scanned is not None
        base = scanned[1]
    is_declared = not keys or any(subcolumn.path == keys for subcolumn in subcolumns_of(columns[base]))
    return Subcolumn(base, keys, TEXT, is_declared=is_declared).source


def _match_whole_value(
    a: ExpressionAnalyzer, target: _Target, term: Expression, options: Mapping[str, Expression]
) -> Expression:
    """Return the MATCH on a column without a full-text index: its value equals the term, or is similar to it."""
    value = a.analyze(target.node)
    if "fuzziness" not in options:
        return compare(a, "=", value, term, target.node)
    a.context.require("A fuzzy MATCH on {}, which has no fulltext index,", target.name)
    names = [name for name in ("fuzziness", "prefix_length", "fuzzy_transpositions") if name in options]
    settings = Call("_array", tuple(options[name] for name in names), array_of(TEXT))
    return a.call(IS_SIMILAR, [value, term, Literal(names, array_of(TEXT)), settings], target.node)


def _analyze_shape_match(a: ExpressionAnalyzer, node: tree.MatchNode, targets: list[_Target]) -> Expression:
    """Rewrite ``MATCH (shape, 'POLYGON …') USING within`` as a spatial function call. A NULL shape does not match."""
    kind = node.method or "intersects"
    if kind not in _SHAPE_KINDS:
        raise SQLParseError(
            f"invalid MATCH type '{kind}' for type 'geo_shape'. Valid types are: [{', '.join(_SHAPE_KINDS)}]"
        )
    if len(targets) > 1 or node.options:
        raise SQLParseError("MATCH on a column of type geo_shape takes one column and no options")
    arguments = [a.analyze(targets[0].node), _analyze_term(a, node.term, GEO_SHAPE)]
    if kind == "within":
        return a.call("within", arguments, node)
    return negate_if(a.call("intersects", arguments, node), kind == "disjoint")


def _add_fulltext_match(
    a: ExpressionAnalyzer,
    targets: list[_Target],
    term: Expression,
    kind: str,
    options: tuple[tuple[str, str], ...],
    late: tuple[tuple[str, Expression], ...],
) -> Expression:
    """Add the virtual column for a MATCH over full-text indexes of one table, and return it.

    ``kind`` is the match type. ``options`` are the constant options, and ``late`` those given as parameters.
    """
    shown = ", ".join(f"{t.name} {_boost_text(t.boost)}" for t in targets)
    settings = ", ".join(
        f"{name}={v if isinstance(v, str) else expression_text(v)}"
        for name, v in (*options, *late)
        if name != SENT_ANALYZERS
    )
    is_late = any(isinstance(t.boost, Expression) for t in targets)
    wanted = TextMatch(
        source="",
        name=f"MATCH(({shown}), {expression_text(term)}) USING {kind} WITH ({{{settings}}})",
        columns=tuple(
            IndexedSource(t.index or _find_plain_source(t), t.boost if isinstance(t.boost, float) else 1.0, not t.index)
            for t in targets
        ),
        text=term,
        kind=kind,
        options=options,
        late_options=late,
        late_boosts=tuple(t.boost if isinstance(t.boost, Expression) else None for t in targets) if is_late else (),
    )
    return _add_match_column(a, targets[0], wanted)


def analyze_knn_match(a: ExpressionAnalyzer, node: tree.Function) -> Expression:
    """Analyze ``knn_match(column, vector, k)`` into a virtual column of the table's scan."""
    if len(node.arguments) != 3:
        raise SQLParseError("knn_match takes a column, a vector and a number of neighbours")
    column, vector, count = node.arguments
    if a.clause not in ("WHERE", "ON") or not isinstance(column, tree.Name):
        raise UnsupportedFeature(
            "knn_match can only be used in WHERE clause for tables as it needs an index to operate on"
        )
    target = _resolve_target(a, column, None)
    if target.type.kind != TypeKind.FLOAT_VECTOR or target.index is None:
        raise SQLParseError(f"knn_match needs a column of type float_vector, not of '{target.type.name}'")
    term, k = _analyze_term(a, vector, DataType(TypeKind.FLOAT_VECTOR)), cast_to(a.context, a.analyze(count), INTEGER)
    if any(isinstance(part, Column | OuterColumn) for part in subexpressions(k)):
        raise UnsupportedFeature("The number of neighbours of knn_match is a constant or a parameter")
    wanted = TextMatch(
        source="",
        name=f"knn_match({target.name}, {expression_text(term)}, {expression_text(k)})",
        columns=(IndexedSource(target.index, 1.0),),
        text=term,
        kind=NEAREST,
        late_options=(("k", k),),
        checks_length_by_rows=not a.context.has_hidden_rows,
    )
    return _add_match_column(a, target, wanted)


def _add_match_column(a: ExpressionAnalyzer, target: _Target, wanted: TextMatch) -> Expression:
    """Add the match to the scan of the target's table, and return the boolean column that holds its result."""
    if isinstance(target.source, TableSource):
        column: Expression = target.source.add_match(wanted)
    else:
        column = _expose_match(target, wanted, a.context.next_id())
    if target.depth and any(isinstance(part, Column) for part in subexpressions(wanted.text)):
        raise UnsupportedFeature("A subquery as the query term of MATCH must be in the same query as the matched table")
    for _ in range(target.depth):
        column = as_outer(column)
    return column


# --- lookups for ``search`` ------------------------------------------------------------------------------------------


def find_index_analyzer(a: ExpressionAnalyzer, node: tree.Node) -> AnalyzerDefinition | None:
    """Return the analyzer of the full-text index of a column or sub-column, or None if MATCH could not use one.

    If the index has plain words and its ``search_analyzer`` does not, return that one, which decides what is alike.
    """
    try:
        target = _resolve_target(a, node, None)
    except SQLParseError, UnsupportedFeature, ColumnUnknown:
        return None
    analyzer, definition = _find_target_analyzer(target), target.definition
    name = next((index.search_analyzer for index in definition.text_indexes if f"c{index.oid}" == target.index), None)
    if name is None or name in PLAIN_ANALYZERS or not is_builtin(analyzer, *PLAIN_ANALYZERS):
        return analyzer
    return find_analyzer(name, (*definition.analyzers, *a.context.catalog.state.analyzers.values())) or analyzer


def _find_target_analyzer(target: _Target) -> AnalyzerDefinition | None:
    definition = target.definition
    found = next((candidate for candidate in definition.text_indexes if f"c{candidate.oid}" == target.index), None)
    return None if found is None else find_analyzer(found.analyzer, definition.analyzers, found.analyzer_version)


def spell_terms(a: ExpressionAnalyzer, spelling: Callable[..., str], *terms: Term) -> Expression:
    """Return the string that a function makes of some terms of a search. In a plan template, it is a parameter."""
    spelled = a.context.search_words.spell(spelling, *terms)
    if isinstance(spelled, tree.StringLiteral):
        return Literal(spelled.value, TEXT)
    return cast_to(a.context, a.analyze(spelled), TEXT)


def add_index_lookup(a: ExpressionAnalyzer, node: tree.Node, text: Expression, kind: str) -> Expression:
    """Return a MATCH of this type on a column for which :func:`find_index_analyzer` has found an index."""
    found = _add_fulltext_match(a, [_resolve_target(a, node, None)], text, kind, (), ())
    assert isinstance(found, Column | OuterColumn)
    a.context.search_lookups.add(found.name)
    return found


def may_lack_row(a: ExpressionAnalyzer, node: tree.Node) -> bool:
    """Return True if an outer join may fill in the row of an indexed column. A MATCH on it is then NULL."""
    source = _resolve_target(a, node, None).source
    inner = operators(source.built) if isinstance(source, DerivedSource) else ()
    joins = (operator for operator in inner if isinstance(operator, Join))
    return source.marker.new_id is not None or any(join.kind not in ("inner", "cross") for join in joins)


def identify_column(a: ExpressionAnalyzer, node: tree.Node) -> tuple[int, tuple[str, ...]] | None:
    """Return the id that a column has in its scan and the keys of a sub-column, or None for another expression."""
    base = node
    while isinstance(base, tree.Subscript) and isinstance(base.index, tree.StringLiteral):
        base = base.base
    try:
        column = a.scope.resolve(base.parts) if isinstance(base, tree.Name) else None
    except ColumnUnknown:  # A column of a subquery can be named like a subscript.
        return None
    if not isinstance(column, Column):
        return None
    keys = _split_subscripts(node)[1]
    for source in a.scope.sources:
        if isinstance(source, DerivedSource) and (scanned := _trace_to_scan(source.built, column.id)) is not None:
            return next(candidate.id for candidate in scanned[0].columns if candidate.source == scanned[1]), keys
    return column.id, keys


# --- highlight -------------------------------------------------------------------------------------------------------


def analyze_highlight(a: ExpressionAnalyzer, node: tree.Function) -> Expression:
    """Analyze ``highlight(column [, length])`` into a call that also has the MATCH predicates on the column.

    Raise SQLParseError if there is none. The module ``functions.analysis.snippets`` describes the arguments.
    """
    arguments = [a.analyze(argument) for argument in node.arguments]
    call = a.call(HIGHLIGHT, arguments, node)
    assert isinstance(call, Call)
    definition, path, matches = _find_scan_matches(a, node.arguments[0]) or (None, "", ())
    analyzers = {} if definition is None else _find_index_analyzers(definition, path)
    found = [
        (match, (index.source, *analyzers[index.source]))
        for match in matches
        for index in match.columns
        if index.source in analyzers
    ]
    identity = identify_column(a, node.arguments[0])
    terms = None if identity is None else a.context.searched_terms.get(identity)
    if not found and terms is None:
        raise SQLParseError(
            f"highlight needs a column that a MATCH searches through a fulltext index, "
            f"and {format_syntax_node(node.arguments[0])} is not one"
        )
    found = [(match, analyzer) for match, analyzer in found if match.name not in a.context.search_lookups]
    values = [value for match, _ in found for value in (match.text, *(late for _, late in match.late_options))]
    if any(isinstance(part, Column | OuterColumn) for value in values for part in subexpressions(value)):
        raise UnsupportedFeature("highlight cannot be used with a MATCH whose query term is a subquery")
    searches = Searches(
        tuple(
            Search(name, match.kind, match.options, tuple(option for option, _ in match.late_options), version, source)
            for match, (source, name, version) in found
        ),
        () if definition is None else definition.analyzers,
        are_respelled=bool(terms) and a.context.target.has_analyzer_versions,
    )
    text, length = (*call.arguments, Literal(DEFAULT_LENGTH, INTEGER))[:2]
    encoded = spell_terms(a, partial(_encode_searches, searches), *(terms or ()))
    return Call(HIGHLIGHT, (text, length, encoded, *values), TEXT)


def _encode_searches(searches: Searches, *terms: Term) -> str:
    """Return the argument of ``highlight`` that says what to mark, with the terms of ``search`` added."""
    analyze = partial(analyze_term, is_first_version=not searches.are_respelled)
    regexes = tuple(analyze(term.value, has_wildcards=term.has_wildcards).repeatable_regex for term in terms)
    return msgspec.json.encode(msgspec.structs.replace(searches, terms=regexes)).decode()


def _find_scan_matches(
    a: ExpressionAnalyzer, node: tree.Node
) -> tuple[TableDefinition, str, Sequence[TextMatch]] | None:
    """Return the table of a column or sub-column, its path there, and the matches of its scan. None if it has none."""
    base = node
    while isinstance(base, tree.Subscript) and isinstance(base.index, tree.StringLiteral):
        base = base.base
    if not isinstance(base, tree.Name) or not isinstance(column := a.analyze(base), Column):
        return None
    keys = _split_subscripts(node)[1]
    for source in a.scope.sources:
        if isinstance(source, TableSource):
            name = next((name for name, used in source.used.items() if used.id == column.id), None)
            if name is not None and isinstance(source.definition, TableDefinition):
                return source.definition, subcolumn_path(name, *keys), [match for match, _ in source.matches]
        elif (scanned := _trace_to_scan(source.built, column.id)) is not None:
            scan, physical = scanned
            definition = a.context.catalog.state.tables[scan.table_uuid].definition
            name = next(
                (candidate.name for candidate in definition.columns if f"c{candidate.oid}" == physical), physical
            )
            return definition, subcolumn_path(name, *keys), scan.matches
    return None


def _find_index_analyzers(definition: TableDefinition, path: str) -> dict[str, tuple[str, int]]:
    """Return the analyzer and its version for each text index of a column or sub-column, by its physical name."""
    analyzers = {
        f"c{index.oid}": (
            index.analyzer or ("keyword" if index.method == "plain" else DEFAULT_ANALYZER),
            index.analyzer_version,
        )
        for index in definition.indexes
        if path in index.columns
    }
    if (column := definition.column(path)) is not None and column.index == "fulltext":
        analyzers[f"c{column.oid}"] = (column.analyzer or DEFAULT_ANALYZER, column.analyzer_version)
    return analyzers


# --- searched columns and indexes -------------------------------------------------------------------------------------


def _resolve_target(a: ExpressionAnalyzer, node: tree.Node, boost: tree.Node | None) -> _Target:
    """Resolve a column or named index of a MATCH, with its boost. Raise ColumnUnknown or SQLParseError."""
    late = cast_to(a.context, a.analyze(boost), DOUBLE) if isinstance(boost, tree.ParameterNode) else None
    factor = None if boost is None or late is not None else evaluate_constant(a.context, boost)
    if factor is not None and (isinstance(factor, bool) or not isinstance(factor, int | float)):
        raise SQLParseError(f"The boost of {format_syntax_node(node)} must be a number, not '{factor}'")
    parts, path = _split_subscripts(node)
    scope: Scope | None = a.scope
    depth = 0
    while scope is not None:
        named = [source for source in scope.sources if len(parts) == 1 or matches_qualifier(source, parts[:-1])]
        for source in named:
            found = _find_in_source(a, source, parts[-1], path)
            if found is not None:
                definition, kind, index, place = found
                name = subcolumn_path(parts[-1], *path)
                weight = late if factor is None else float(factor)
                return _Target(source, definition, depth, name, kind, index, weight, node, place)
        scope = scope.parent
        depth += 1
    # No column or index has this name. Analyze it as a column to raise the usual error.
    a.analyze(node)
    raise SQLParseError(f"can only MATCH on columns, not on {format_syntax_node(node)}")


def _split_subscripts(node: tree.Node) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Split ``t.o['a']['b']`` into the qualified name (t, o) and the keys (a, b)."""
    path: list[str] = []
    while isinstance(node, tree.Subscript) and isinstance(node.index, tree.StringLiteral):
        path.append(node.index.value)
        node = node.base
    if not isinstance(node, tree.Name):
        raise SQLParseError(f"can only MATCH on columns, not on {format_syntax_node(node)}")
    return node.parts, tuple(reversed(path))


def _find_in_source(
    a: ExpressionAnalyzer, source: Source, name: str, path: tuple[str, ...]
) -> tuple[TableDefinition, DataType, str | None, int] | None:
    """Look up a column or named index in one FROM item, and return None if it has none of that name.

    The result is (table definition, type, physical index name, column id if the item is a derived table).
    """
    if isinstance(source, TableSource):
        definition = source.definition
        if not isinstance(definition, TableDefinition):
            if source.real_name(name) is not None:
                raise UnsupportedFeature(f"MATCH can only be used on user tables, not on {definition.name}")
            return None
        if not path:
            index = next((i for i in definition.indexes if i.name == name), None)
            if index is not None:
                return definition, TEXT, f"c{index.oid}", 0
        column = definition.column(source.real_name(name) or "")
        return None if column is None else (definition, *_column_type_and_index(definition, column, path), 0)
    for known, expression in source.columns:
        if known == name and isinstance(expression, Column):
            scanned = _trace_to_scan(source.built, expression.id)
            if scanned is None:
                break
            scan, real = scanned
            definition = a.context.catalog.state.tables[scan.table_uuid].definition
            column = next((c for c in definition.columns if f"c{c.oid}" == real), None)
            if column is not None:
                return (definition, *_column_type_and_index(definition, column, path), expression.id)
    if any(known == name for known, _ in source.columns):
        raise UnsupportedFeature(f"MATCH can only be used on columns of user tables, and {name} is computed")
    return None


def _column_type_and_index(
    definition: TableDefinition, column: ColumnDefinition, path: tuple[str, ...]
) -> tuple[DataType, str | None]:
    """Return the type of a column or sub-column, and the physical name of its full-text or vector index.

    The name is None without such an index. Raise ColumnUnknown for an unknown sub-column, and SQLParseError for a text
    column with INDEX OFF.
    """
    name = subcolumn_path(column.name, *path)
    kind = column.type
    for part in path:
        while kind.kind == TypeKind.ARRAY:
            assert kind.element is not None
            kind = kind.element
        found = kind.field(part) if kind.kind == TypeKind.OBJECT else None
        if found is None:
            raise ColumnUnknown(f"Column {name} unknown")
        kind = found
    if path:
        index = next((i for i in definition.indexes if i.name == name), None)
        return kind, None if index is None else f"c{index.oid}"
    if column.index == "off" and kind.kind == TypeKind.TEXT:
        raise SQLParseError(f"Cannot search on field [{name}] since it is not indexed.")
    return kind, f"c{column.oid}" if column.index == "fulltext" or kind.kind == TypeKind.FLOAT_VECTOR else None


# --- columns of subqueries and views ---------------------------------------------------------------------------------


def _trace_to_scan(relation: Relation, column_id: int) -> tuple[Scan, str] | None:
    """Trace a column back to the scan that it comes from unchanged. Return that scan and its physical name, or None."""
    match relation:
        case Scan():
            return next(((relation, c.source) for c in relation.columns if c.id == column_id), None)
        case Project():
            for item in relation.items:
                if item.id == column_id and isinstance(item.expression, Column):
                    return _trace_to_scan(relation.child, item.expression.id)
            return None
        case Filter() | Sort() | Limit() | ProjectSet() | WindowCalculation() | Join() | Apply():
            for child in children(relation)[: 1 if isinstance(relation, Apply) else 2]:
                found = _trace_to_scan(child, column_id)
                if found is not None:
                    return found
            return None
        case _:
            return None


def _expose_match(target: _Target, wanted: TextMatch, new_id: int) -> Column:
    """Add the match to the scan inside a subquery or view, and return it as an extra output column."""
    source = target.source
    assert isinstance(source, DerivedSource)
    made: list[Column] = []

    def exposed(relation: Relation, column_id: int) -> Relation:
        match relation:
            case Scan():
                scan, column = with_match(relation, wanted, new_id)
                made.append(column)
                return scan
            case Project():
                inner = next(item.expression for item in relation.items if item.id == column_id)
                assert isinstance(inner, Column)
                child = exposed(relation.child, inner.id)
                passed = Item(made[0].id, made[0].name, made[0])
                return Project(child, (*relation.items, passed))
            case _:
                new = [exposed(c, column_id) if _trace_to_scan(c, column_id) else c for c in children(relation)]
                return with_children(relation, new)

    source.built = exposed(source.built, target.column_id)
    return made[0]


# --- types, term, options --------------------------------------------------------------------------------------------


def _check_types(targets: list[_Target]) -> None:
    """Raise SQLParseError unless the MATCH targets are text columns or are all geo shapes."""
    for target in targets:
        if target.index is not None and innermost(target.type).kind == TypeKind.TEXT:
            continue
        if target.type == GEO_SHAPE and all(other.type == GEO_SHAPE for other in targets):
            continue
        if target.type.kind != TypeKind.TEXT:
            raise SQLParseError(
                f"Can only use MATCH on columns of type STRING or GEO_SHAPE, not on '{target.type.name}'"
            )


def _analyze_term(a: ExpressionAnalyzer, node: tree.Node, kind: DataType = TEXT) -> Expression:
    """Analyze the query term of a match, which must have one value for the whole statement.

    A subquery as the term is the column of its Apply, which is replaced by a value before any predicate is moved.
    """
    waiting = len(a.applies)
    term = cast_to(a.context, a.analyze(node), kind)
    values = a.applies[waiting:]
    if values and (a.clause != "WHERE" or not all(is_self_contained(value.right) for value in values)):
        raise UnsupportedFeature("A subquery as the query term of MATCH must not depend on rows")
    known = {value.id for value in values}
    if any(isinstance(part, Column | OuterColumn) and part.id not in known for part in subexpressions(term)):
        raise UnsupportedFeature(f"The query term of MATCH must not depend on columns: {format_syntax_node(node)}")
    if is_null_literal(term):
        raise SQLParseError("cannot use NULL as query term in match predicate")
    return term


def _analyze_options(
    a: ExpressionAnalyzer, node: tree.MatchNode, definition: TableDefinition
) -> tuple[str, tuple[tuple[str, str], ...], tuple[tuple[str, Expression], ...]]:
    """Return the match type, the validated constant options, and the options that are parameters.

    The values of parameters are validated at execution time.
    """
    late = tuple(
        (name.lower(), cast_to(a.context, a.analyze(value), TEXT))
        for name, value in node.options
        if isinstance(value, tree.ParameterNode)
    )
    found = {
        name.lower(): text_value(evaluate_constant(a.context, value))
        for name, value in node.options
        if not isinstance(value, tree.ParameterNode)
    }
    try:
        check_option_names(node.method, [name for name, _ in late])
        checked = match_options(node.method, tuple(found.items()))
    except BadRequest as error:
        raise SQLParseError(error.message) from error
    if checked.analyzer is not None and not _has_analyzer(a, definition, checked.analyzer):
        raise SQLParseError(f"[match] analyzer [{checked.analyzer}] not found")
    if has_log_words([checked.analyzer], definition.analyzers):
        a.context.require("The analyzer {}", str(checked.analyzer))
    if not a.context.target.has_analyzer_versions and not has_first_version(checked.analyzer, definition.analyzers):
        a.context.require("This use of the analyzer {}", str(checked.analyzer))
    a.context.notices += describe_ignored_options(checked.kind, [name.lower() for name, _ in node.options])
    return checked.kind, tuple(found.items()), late


def _has_analyzer(a: ExpressionAnalyzer, definition: TableDefinition, name: str) -> bool:
    return a.context.catalog.has_analyzer(name) or any(copied.name == name for copied in definition.analyzers)


def _send_analyzers(
    a: ExpressionAnalyzer, targets: Sequence[_Target], named: Expression | None
) -> tuple[tuple[str, str], ...]:
    """Return the option with what the shards cannot know about analyzers, if any. ``named`` is the MATCH's own."""
    definition, known = targets[0].definition, a.context.catalog.state.analyzers
    names: dict[str, str] = {}
    for index in definition.text_indexes if named is None else ():
        if index.search_analyzer is not None and any(target.index == f"c{index.oid}" for target in targets):
            if _has_analyzer(a, definition, index.search_analyzer):
                names[f"c{index.oid}"] = index.search_analyzer
            else:
                a.context.notices.append(describe_missing_search_analyzer(index.search_analyzer))
    wanted = set(names.values())
    if isinstance(named, Literal):
        wanted = {named.value}
    elif named is not None and a.context.target.has_search_analyzers:
        wanted = set(known)  # A parameter may name any of them.
    lacking = [name for name in sorted(wanted) if find_analyzer(name, definition.analyzers) is None]
    if not names and not lacking:
        return ()
    a.context.require("This use of the analyzer {}", min(wanted))
    sent = SentAnalyzers(names, tuple(known[name] for name in lacking))
    return ((SENT_ANALYZERS, msgspec.json.encode(sent).decode()),)


def _boost_text(boost: float | Expression | None) -> str:
    """Format the boost of a MATCH column as SQL text, with NULL for none."""
    return expression_text(boost) if isinstance(boost, Expression) else "NULL" if boost is None else str(boost)
