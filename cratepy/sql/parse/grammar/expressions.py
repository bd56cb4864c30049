"""Parses expressions.

Precedence, from high to low (CrateDB's SqlBaseParser): ``::`` ``[]`` ``.field``; unary ``+ -``; ``^``; ``* / %``; ``+
-``; ``& | #``; ``||``, ``<<``, ``>>`` and the JSON operators; ``&&``; predicates (comparison, BETWEEN, IN, LIKE, IS);
NOT; AND; OR.

Chains of one operator are parsed in loops, so only nesting recurses, and its depth is limited when the text is
tokenized. Calls with special syntax are in ``parse_special_form``.
"""

from __future__ import annotations

import re
from typing import Final

from cratepy import limits
from cratepy.errors import StatementTooComplex, UnsupportedFeature
from cratepy.limits import STATEMENT_NESTING_MAX
from cratepy.sql.parse import tree
from cratepy.sql.parse.grammar.special_forms import parse_special_form
from cratepy.sql.parse.grammar.type_names import TYPE_WORDS, is_typed_literal, parse_type
from cratepy.sql.parse.tokens import BITS, FUNCTION_WORDS, NUMBER, PARAMETER, QUOTED, STRING, Cursor
from cratepy.sql.parse.tree import Node, Query

_COMPARISONS: Final = {
    "=": "=", "<>": "<>", "!=": "<>", "<": "<", "<=": "<=", ">": ">", ">=": ">=", "~": "~", "~*": "~*", "!~": "!~",
    "!~*": "!~*", "~~": "like", "~~*": "ilike", "!~~": "not like", "!~~*": "not ilike", "@>": "@>",
    "<@": "<@", "&<": "&<", "&>": "&>", "-|-": "-|-", "=>": "=>", ":=": "=>",
}  # fmt: skip
_PREDICATE_WORDS: Final = frozenset(
    {"is", "in", "between", "like", "ilike", "not", "operator", "isnull", "notnull", "collate", "similar", "overlaps"}
)
#: The operators of pgvector, which are other names of functions.
_DISTANCES: Final = {"<->": "l2_distance", "<=>": "cosine_distance", "<#>": "vector_negative_inner_product"}
#: The operators of pg_trgm that have no other meaning. The second of each pair swaps its operands.
_TRIGRAM_OPERATORS: Final = {
    **dict.fromkeys(("<%", "%>"), "_has_word_similarity"),
    **dict.fromkeys(("<<%", "%>>"), "_has_strict_word_similarity"),
    **dict.fromkeys(("<<->", "<->>"), "_word_similarity_distance"),
    **dict.fromkeys(("<<<->", "<->>>"), "_strict_word_similarity_distance"),
}
_LEVELS: Final[tuple[frozenset[str], ...]] = (
    frozenset({"&&"}),
    frozenset({"||", "->", "->>", "#>", "#>>", "?", "<<", ">>", *_DISTANCES, *_TRIGRAM_OPERATORS}),
    frozenset({"&", "|", "#"}),
    frozenset({"+", "-"}),
    frozenset({"*", "/", "%"}),
    frozenset({"^"}),
)
_NORMAL_FORMS: Final = frozenset({"nfc", "nfd", "nfkc", "nfkd"})
_TRUTHS: Final[dict[str, bool | None]] = {"true": True, "false": False, "unknown": None}
_LEVEL_OF: Final = {operator: level for level, operators in enumerate(_LEVELS) for operator in operators}
_SHIFTS: Final = frozenset({"<<", ">>"})
#: The prefix operators of PostgreSQL that are other names of functions.
_PREFIX_FUNCTIONS: Final = {("|", "/"): "sqrt", ("||", "/"): "cbrt", ("@",): "abs", ("!", "!"): "_tsquery_not"}
#: The maximum number of operators in a chain such as ``1 + 1 + …``. Each one makes the tree a level deeper.
_CHAIN_MAX: Final = STATEMENT_NESTING_MAX
_POSTFIX: Final = frozenset({"::", "[", ".", "at"})
_ITEM_ENDS: Final = frozenset({",", ")", "]"})
#: The tokens that can follow a parenthesized query inside a larger query.
_QUERY_CONTINUATIONS: Final = frozenset({")", "", "union", "intersect", "except", "order", "limit", "offset", "fetch"})
_ALIAS_ENDS: Final = _QUERY_CONTINUATIONS | {",", "from", "where"}
_CONTINUATION: Final = re.compile(r"\n[ \t]*'\Z")
_INDENT_MAX: Final = 200
_HEX_DIGITS: Final = re.compile("[0-9a-fA-F]*")
_BITWISE_OPERAND: Final = re.compile(r"\s*[-+]?[\d_]+\s*")
_NUMBER_WORD: Final = re.compile(r"[\w.]+")


def parse_expression(cursor: Cursor) -> Node:
    """Parse a complete expression, starting at OR, the operator with the lowest precedence."""
    first = _parse_conjunction(cursor)
    if cursor.key != "or":
        return first
    operands = [first]
    while cursor.take("or"):
        operands.append(_parse_conjunction(cursor))
    return tree.Logic("or", tuple(operands))


def _parse_conjunction(cursor: Cursor) -> Node:
    """Parse one or more operands joined by AND."""
    first = _parse_negation(cursor)
    if cursor.key != "and":
        return first
    operands = [first]
    while cursor.take("and"):
        operands.append(_parse_negation(cursor))
    return tree.Logic("and", tuple(operands))


def _parse_negation(cursor: Cursor) -> Node:
    """Parse a predicate with any number of leading NOTs."""
    if cursor.take("not"):
        return tree.Unary("not", _parse_negation(cursor))
    return _parse_predicate(cursor)


def _parse_predicate(cursor: Cursor) -> Node:
    """Parse a value and any comparisons or predicates (IS, IN, BETWEEN, LIKE) that follow it."""
    node = parse_value(cursor)
    for _ in range(_CHAIN_MAX):
        key = cursor.key
        operator = _COMPARISONS.get(key)
        if operator is not None:
            cursor.advance()
            node = _parse_comparison(cursor, operator, node)
        elif key in ("@", "@@", "^") and (call := _parse_function_operator(cursor, node)):
            node = call
        elif key in _PREDICATE_WORDS:
            following = _parse_keyword_predicate(cursor, node)
            if following is None:
                return node
            node = following
        else:
            return node
    raise StatementTooComplex(f"More than {_CHAIN_MAX} predicates in a chain")


def _parse_function_operator(cursor: Cursor, left: Node) -> Node | None:
    """Parse ``^@``, ``@?`` or ``@@`` and its right operand into a function call. Return None if none of them follows.

    ``@`` and ``@@`` are also names, and may be the alias of ``left``.
    """
    if cursor.take_words("^", "@"):
        cursor.new_syntax.append("The operator ^@")
        return tree.Function(("pg_catalog", "starts_with"), (left, parse_value(cursor)), label="?column?")
    if cursor.take_words("@", "?"):
        name = "jsonb_path_exists"
    elif cursor.peek() not in _ALIAS_ENDS and cursor.take("@@"):
        name = "jsonb_path_match"
    else:
        return None
    arguments = (left, parse_value(cursor), tree.StringLiteral("{}"), tree.BooleanLiteral(True))
    return tree.Function(("pg_catalog", name), arguments, label="?column?")


def _parse_comparison(cursor: Cursor, operator: str, left: Node) -> Node:
    """Parse the right side of a comparison, which may be ANY or ALL, and return the whole comparison."""
    if cursor.key in ("any", "some", "all"):
        quantifier = "all" if cursor.advance() == "all" else "any"
        cursor.expect("(")
        right = _parse_query_or_expression(cursor)
        cursor.expect(")")
        return tree.Quantified(operator, left, quantifier, right)
    if cursor.key == "not":
        cursor.new_syntax.append("NOT after a comparison operator")
    right_value = _parse_negation(cursor) if cursor.key == "not" else parse_value(cursor)
    match operator:
        case "like" | "ilike" | "not like" | "not ilike":
            return tree.Like(left, right_value, None, operator.startswith("not"), operator.endswith("ilike"))
        case "!~" | "!~*":
            return tree.Unary("not", tree.Binary(operator[1:], left, right_value))
        case _:
            return tree.Binary(operator, left, right_value)


def _parse_query_or_expression(cursor: Cursor) -> Node | Query:
    return parse_subquery(cursor) if holds_query(cursor) else parse_expression(cursor)


def _parse_keyword_predicate(cursor: Cursor, node: Node) -> Node | None:
    """Parse a keyword predicate (IS, IN, BETWEEN, LIKE …) applied to ``node``. Return None if none follows.

    The cursor must be at one of ``_PREDICATE_WORDS``. ``OPERATOR(…)`` is parsed here too. A COLLATE clause is skipped,
    and ``node`` is returned unchanged.
    """
    key = cursor.key
    if key == "is":
        return _parse_is(cursor, node)
    if key == "isnull" or key == "notnull":
        cursor.advance()
        return tree.IsNull(node, key == "notnull")
    if key == "collate":
        cursor.advance()
        cursor.collations.append(_parse_last_name(cursor))
        if cursor.key not in _LEVEL_OF:
            return node
        cursor.new_syntax.append("An operator after COLLATE")
        return _parse_binary(cursor, 0, node)
    if key == "operator":
        if cursor.peek() != "(":
            return None
        return _parse_qualified_operator(cursor, node)
    if key == "overlaps":
        if not isinstance(node, tree.RowNode) or cursor.peek() not in ("(", "row"):
            return None
        cursor.new_syntax.append(cursor.advance().upper())
        return tree.Binary("overlaps", node, _parse_primary(cursor))
    is_negated = key == "not"
    if cursor.take_words(*("not",) * is_negated, "similar", "to"):
        cursor.new_syntax.append("SIMILAR TO")
        pattern = parse_value(cursor)
        escape = parse_value(cursor) if cursor.take("escape") else None
        return tree.Like(node, pattern, escape, is_negated, is_insensitive=False, is_similar=True)
    if key == "similar":
        return None
    if is_negated:
        if cursor.peek() not in ("in", "between", "like", "ilike"):
            return None
        cursor.advance()
    word = cursor.advance()
    if word == "in":
        return _parse_in(cursor, node, is_negated)
    if word == "between":
        is_symmetric = cursor.take("symmetric")
        if not is_symmetric:
            cursor.take("asymmetric")
        low = parse_value(cursor)
        cursor.expect("and")
        return tree.Between(node, low, parse_value(cursor), is_negated, is_symmetric)
    if cursor.key in ("any", "some", "all"):
        return _parse_comparison(cursor, f"not {word}" if is_negated else word, node)
    pattern = parse_value(cursor)
    escape = parse_value(cursor) if cursor.take("escape") else None
    return tree.Like(node, pattern, escape, is_negated, word == "ilike")


def _parse_is(cursor: Cursor, node: Node) -> Node:
    """Parse ``IS [NOT] NULL | TRUE | FALSE | UNKNOWN | DISTINCT FROM value`` applied to ``node``."""
    cursor.advance()
    is_negated = cursor.take("not")
    if cursor.take("null"):
        return tree.IsNull(node, is_negated)
    if cursor.take_words("distinct", "from"):
        return tree.IsDistinct(node, parse_value(cursor), is_negated)
    if cursor.key == "normalized" or (cursor.key in _NORMAL_FORMS and cursor.peek() == "normalized"):
        form = "nfc" if cursor.key == "normalized" else cursor.advance()
        cursor.advance()
        test = tree.Function(("pg_catalog", "is_normalized"), (node, tree.StringLiteral(form.upper())))
        return tree.Unary("not", test) if is_negated else test
    if cursor.key not in _TRUTHS:
        raise cursor.error("expecting {'NULL', 'TRUE', 'FALSE', 'DISTINCT'}")
    return tree.IsTruth(node, _TRUTHS[cursor.advance()], is_negated)


def _parse_in(cursor: Cursor, node: Node, is_negated: bool) -> Node:
    """Parse the list, subquery or array after ``node [NOT] IN``."""
    if cursor.key != "(":
        return tree.Quantified(
            "=" if not is_negated else "<>", node, "all" if is_negated else "any", parse_value(cursor)
        )
    cursor.expect("(")
    if holds_query(cursor):
        query = parse_subquery(cursor)
        cursor.expect(")")
        return tree.InSubquery(node, query, is_negated)
    return tree.InItems(node, _parse_list_until(cursor, ")"), is_negated)


def _parse_qualified_operator(cursor: Cursor, left: Node) -> Node:
    """Parse a schema-qualified operator such as ``OPERATOR(pg_catalog.~)``, which psql uses, and its right operand."""
    cursor.advance()
    cursor.expect("(")
    while cursor.is_name() and cursor.peek() == ".":
        cursor.advance()
        cursor.advance()
    key = cursor.key
    if key in _COMPARISONS:
        cursor.advance()
        cursor.expect(")")
        return _parse_comparison(cursor, _COMPARISONS[key], left)
    if key in _LEVEL_OF:
        operator = _take_operator(cursor)
        cursor.expect(")")
        return _build_binary(operator, left, parse_value(cursor))
    raise cursor.error()


def parse_value(cursor: Cursor) -> Node:
    """Parse an expression without predicates or boolean operators, such as an operand of a comparison."""
    return _parse_binary(cursor, 0)


def _parse_binary(cursor: Cursor, lowest: int, first: Node | None = None) -> Node:
    """Parse left-associative binary operators of precedence level ``lowest`` or higher, by precedence climbing.

    ``first`` is the first operand, if it has been parsed.
    """
    node = _parse_unary(cursor) if first is None else first
    chain = 0
    while True:
        level = _LEVEL_OF.get(cursor.key)
        if level is None or level < lowest or (cursor.key == "?" and cursor.peek() in _ITEM_ENDS):
            return node
        if cursor.key == "^" and cursor.peek() == "@" and cursor.source.startswith("^@", cursor.start):
            return node
        chain += 1
        if chain > _CHAIN_MAX:
            raise StatementTooComplex(f"More than {_CHAIN_MAX} operators in a chain")
        operator = _take_operator(cursor)
        # These operators are two tokens each, because ``?||`` is a parameter before ``||``, and ``#-1`` is an exclusive
        # or.
        if (operator == "?" and cursor.key in ("|", "&")) or (
            (operator, cursor.key) == ("#", "-") and cursor.peek() in (STRING, "array")
        ):
            operator += cursor.advance()
        if operator == "&&":
            node = _parse_overlap(cursor, node)
        else:
            right = _parse_shift_operand(cursor) if operator in _SHIFTS else _parse_binary(cursor, level + 1)
            node = _build_binary(operator, node, right)


def _take_operator(cursor: Cursor) -> str:
    """Return the next binary operator. ``<<->`` and ``<<<->`` are two tokens each, because ``<<-1`` is a shift."""
    operator = cursor.advance()
    return operator + cursor.advance() if operator == "<<" and cursor.key in ("->", "<->") else operator


def _build_binary(operator: str, left: Node, right: Node) -> Node:
    """Return a binary operation, which is a call if the operator is another name of a function."""
    if (function := _DISTANCES.get(operator) or _TRIGRAM_OPERATORS.get(operator)) is None:
        return tree.Binary(operator, left, right)
    is_swapped = operator.count(">") > operator.count("<")
    return tree.Function(("pg_catalog", function), (right, left) if is_swapped else (left, right), label="?column?")


def _parse_overlap(cursor: Cursor, left: Node) -> Node:
    """Parse the right side of ``&&``. Arrays take all of ``b || c`` there, and queries of text search only ``b``."""
    first = _parse_binary(cursor, _LEVEL_OF["||"] + 1)
    right = inner = _parse_binary(cursor, _LEVEL_OF["||"], first)
    count = 0
    while inner is not first and isinstance(inner, tree.Binary | tree.Function):
        inner = inner.left if isinstance(inner, tree.Binary) else next(iter(inner.arguments), tree.NullLiteral())
        count += 1
    return tree.Binary("&&", left, right, count if inner is first else 0)


def _parse_shift_operand(cursor: Cursor) -> Node:
    """Parse the right side of ``<<`` or ``>>``.

    As in PostgreSQL, ``x >> 4 & 15`` shifts by 4. As in CrateDB, ``address << prefix || '/24'`` takes the whole text.
    """
    node = _parse_binary(cursor, _LEVEL_OF["+"])
    for _ in range(_CHAIN_MAX):
        if cursor.key not in ("||", "->", "->>", "#>>") or isinstance(node, tree.NumberLiteral):
            return node
        node = tree.Binary(cursor.advance(), node, _parse_binary(cursor, _LEVEL_OF["+"]))
    raise StatementTooComplex(f"More than {_CHAIN_MAX} operators in a chain")


def _parse_unary(cursor: Cursor) -> Node:
    """Parse an operand with any number of leading plus or minus signs."""
    key = cursor.key
    if key == "-":
        cursor.advance()
        return tree.Unary("-", _parse_unary(cursor))
    if key == "+":
        cursor.advance()
        return _parse_unary(cursor)
    return _parse_postfix(cursor)


def _parse_postfix(cursor: Cursor, *, is_zone: bool = False) -> Node:
    """Parse a primary expression followed by any casts, subscripts, field accesses and AT TIME ZONE.

    If the expression ``is_zone``, another AT TIME ZONE after it is left for the time that it converts.
    """
    node = _parse_primary(cursor)
    if cursor.key not in _POSTFIX:
        return node
    for _ in range(_CHAIN_MAX):
        if cursor.take("::"):
            node = tree.CastNode(node, parse_type(cursor))
        elif cursor.take("["):
            node = _parse_subscript(cursor, node)
        elif cursor.key == "." and not isinstance(node, tree.Name):
            cursor.advance()
            node = tree.FieldOf(node, _parse_field(cursor))
        elif not is_zone and cursor.key == "at" and cursor.peek() == "time" and cursor.take_words("at", "time", "zone"):
            zone = _parse_unary(cursor) if cursor.key in ("+", "-") else _parse_postfix(cursor, is_zone=True)
            node = tree.Function(("timezone",), (zone, node))
        else:
            return node
    raise StatementTooComplex(f"More than {_CHAIN_MAX} casts or subscripts in a chain")


def _parse_field(cursor: Cursor) -> str:
    """Parse the name of a field, or the ``*`` that stands for all of them."""
    if not cursor.take("*"):
        return cursor.any_word()
    cursor.new_syntax.append("(value).*")
    return tree.ALL_FIELDS


def _parse_subscript(cursor: Cursor, base: Node) -> Node:
    """Parse a subscript or a slice of ``base``, starting after the opening bracket."""
    if cursor.take(":"):
        high = None if cursor.key == "]" else parse_value(cursor)
        cursor.expect("]")
        return tree.Slice(base, None, high)
    index = parse_value(cursor)
    if cursor.take(":"):
        high = None if cursor.key == "]" else parse_value(cursor)
        cursor.expect("]")
        return tree.Slice(base, index, high)
    cursor.expect("]")
    return tree.Subscript(base, index)


# --- primaries -------------------------------------------------------------------------------------------------------


def _parse_primary(cursor: Cursor) -> Node:
    """Parse an expression without operators, such as a literal, a parameter, a name or a call."""
    key = cursor.key
    if key == NUMBER:
        return tree.NumberLiteral(_parse_number(cursor))
    if key == STRING:
        return tree.StringLiteral(_parse_string(cursor))
    if key == PARAMETER or key == "?":
        return _parse_parameter(cursor)
    if key == "(":
        return _parse_parenthesized(cursor)
    if key == "[":
        cursor.advance()
        return tree.ArrayNode(_parse_list_until(cursor, "]"))
    if key == "{":
        return _parse_object(cursor)
    if key == BITS:
        return tree.BitStringLiteral(cursor.advance())
    if key == "." and cursor.peek() == NUMBER:
        cursor.advance()
        return tree.NumberLiteral("0." + cursor.advance())
    if key == "*":
        cursor.advance()
        return tree.Star()
    if key == "escape" and cursor.peek() in ("=>", ":=", "="):
        # The word is reserved, but it is also the name of an option of read_csv.
        cursor.advance()
        return tree.Name((key,))
    if key in ("~", "@", "|", "||", "!"):
        return _parse_prefix_operator(cursor)
    return _parse_keyword_primary(cursor)


def _parse_prefix_operator(cursor: Cursor) -> Node:
    """Parse ``~``, ``@``, ``!!``, ``|/`` or ``||/`` and its operand, which as in PostgreSQL includes all arithmetic."""
    function = next((name for words, name in _PREFIX_FUNCTIONS.items() if cursor.take_words(*words)), None)
    if function is None and not cursor.take("~"):
        raise cursor.error()
    cursor.new_syntax.append("A prefix operator")
    operand = _parse_binary(cursor, _LEVEL_OF["+"])
    return tree.Unary("~", operand) if function is None else tree.Function((function,), (operand,), label="?column?")


def _parse_string(cursor: Cursor) -> str:
    """Consume a string, and those that continue it on the following lines."""
    pieces = [cursor.advance()]
    while cursor.key == STRING and _CONTINUATION.search(
        cursor.source, max(cursor.start - _INDENT_MAX, 0), cursor.start + 1
    ):
        cursor.new_syntax.append("A string that continues on the next line")
        pieces.append(cursor.advance())
    return "".join(pieces)


def _parse_number(cursor: Cursor) -> str:
    """Consume a number token and return its text without underscores."""
    start, text = cursor.start, cursor.advance()
    word = _NUMBER_WORD.match(cursor.source, start)
    end = start if word is None else word.end()
    if cursor.start < end and cursor.start > start and cursor.key not in (".", "e"):
        # ``1a``: an identifier that starts with a digit.
        raise cursor.error("expecting {<EOF>, ';'}")
    return text.replace("_", "")


def _parse_parameter(cursor: Cursor) -> Node:
    """Parse ``?`` or ``$n`` into a parameter with a 0-based index, and update the parameter count."""
    start, length = cursor.start, len(cursor.text)
    if cursor.key == "?":
        cursor.advance()
        index = cursor.positional
        cursor.positional += 1
    else:
        digits = cursor.text[1:]
        if not digits.isdigit() or not 1 <= int(digits[:9]) <= limits.PARAMETERS_MAX:
            raise cursor.error(f"expecting a parameter from $1 to ${limits.PARAMETERS_MAX}")
        cursor.advance()
        index = int(digits[:9]) - 1
    cursor.parameters = max(cursor.parameters, index + 1)
    cursor.parameter_places[start] = start + length, index
    return tree.ParameterNode(index)


def _parse_parenthesized(cursor: Cursor) -> Node:
    """Parse a scalar subquery, a row constructor or an expression in parentheses."""
    cursor.advance()
    if holds_query(cursor):
        query = parse_subquery(cursor)
        cursor.expect(")")
        return tree.ScalarSubquery(query)
    first = parse_expression(cursor)
    if cursor.key == ",":
        items = [first]
        while cursor.take(","):
            items.append(parse_expression(cursor))
        cursor.expect(")")
        return tree.RowNode(tuple(items))
    cursor.expect(")")
    # In ``(t).x``, the parenthesized name is a value with fields, not a table with columns.
    if cursor.key == "." and isinstance(first, tree.Name):
        cursor.advance()
        return tree.FieldOf(first, _parse_field(cursor))
    return first


def _parse_object(cursor: Cursor) -> Node:
    """Parse an object literal such as ``{a = 1}``."""
    cursor.advance()
    entries: list[tuple[str, Node]] = []
    while not cursor.take("}"):
        if entries:
            cursor.expect(",")
        name = cursor.string() if cursor.key == STRING else cursor.any_word()
        if not cursor.take("="):
            cursor.expect(":")
        entries.append((name, parse_expression(cursor)))
    return tree.ObjectNode(tuple(entries))


def _parse_keyword_primary(cursor: Cursor) -> Node:
    """Parse a primary expression that begins with a word: a keyword literal, CASE, a call, a name and so on."""
    key = cursor.key
    match key:
        case "null":
            cursor.advance()
            return tree.NullLiteral()
        case "true" | "false":
            cursor.advance()
            return tree.BooleanLiteral(key == "true")
        case "case":
            return _parse_case(cursor)
        case "default":
            cursor.advance()
            return tree.DefaultKeyword()
        case "array" if cursor.peek() == "[":
            cursor.advance()
            cursor.advance()
            return tree.ArrayNode(_parse_list_until(cursor, "]"))
        case "array" if cursor.peek() == "(":
            cursor.advance()
            cursor.advance()
            query = parse_subquery(cursor)
            cursor.expect(")")
            return tree.ArraySubquery(query)
        case "exists" if cursor.peek() == "(":
            cursor.advance()
            cursor.advance()
            query = parse_subquery(cursor)
            cursor.expect(")")
            return tree.ExistsNode(query)
        case "n" | "x" if cursor.source.startswith("'", cursor.start + 1):
            cursor.new_syntax.append(f"{cursor.advance().upper()}'…'")
            if key == "n":
                return tree.StringLiteral(_parse_string(cursor))
            if not _HEX_DIGITS.fullmatch(cursor.text):
                raise cursor.error("expecting hexadecimal digits")
            return tree.BitStringLiteral("".join(f"{int(digit, 16):04b}" for digit in cursor.advance()))
        case "u" if cursor.source.startswith(("&'", '&"'), cursor.start + 1):
            if (text := _parse_unicode_string(cursor)) is not None:
                return text
        case "row" if cursor.peek() == "(":
            cursor.advance()
            cursor.advance()
            return tree.RowNode(_parse_list_until(cursor, ")"))
    if (key in TYPE_WORDS or (key == "interval" and cursor.peek() == "(")) and is_typed_literal(cursor):
        written = parse_type(cursor)
        return tree.CastNode(tree.StringLiteral(cursor.string()), written)
    special = parse_special_form(cursor)
    if special is not None:
        return special
    if key == QUOTED or cursor.is_name() or (key in FUNCTION_WORDS and cursor.peek() == "("):
        return _parse_name_or_call(cursor)
    raise cursor.error()


def _parse_unicode_string(cursor: Cursor) -> Node | None:
    """Parse ``U&'…'`` into a call of ``unistr``. Return None where it can be a column ``u`` and a bitwise AND."""
    start = cursor.index
    cursor.rewind(start + 2)
    if cursor.peek() == "uescape" and cursor.peek(2) == STRING:
        raise UnsupportedFeature("UESCAPE is not supported")
    if cursor.key == QUOTED and "\\" in cursor.text:
        raise UnsupportedFeature('A name with Unicode escapes, U&"…", is not supported')
    if cursor.key != STRING or _BITWISE_OPERAND.fullmatch(cursor.text):
        cursor.rewind(start)
        return None
    cursor.new_syntax.append("U&'…'")
    return tree.Function(("pg_catalog", "unistr"), (tree.StringLiteral(_parse_string(cursor)),), label="?column?")


def _parse_name_or_call(cursor: Cursor) -> Node:
    """Parse a qualified name, a ``name.*`` or a function call."""
    start = cursor.start
    parts = [cursor.advance()]
    while cursor.key == ".":
        if cursor.peek() == "*":
            cursor.advance()
            cursor.advance()
            return tree.Star(tuple(parts))
        cursor.advance()
        parts.append(cursor.any_word())
    if cursor.key == "(":
        from cratepy.sql.parse.grammar.function_calls import (
            parse_function,  # this module and the one for calls import each other
        )

        return parse_function(cursor, tuple(parts))
    return tree.Name(tuple(parts), start)


def _parse_case(cursor: Cursor) -> Node:
    cursor.advance()
    operand = None if cursor.key == "when" else parse_expression(cursor)
    branches: list[tuple[Node, Node]] = []
    while cursor.take("when"):
        condition = parse_expression(cursor)
        cursor.expect("then")
        branches.append((condition, parse_expression(cursor)))
    if not branches:
        raise cursor.error("expecting 'WHEN'")
    default = parse_expression(cursor) if cursor.take("else") else None
    cursor.expect("end")
    return tree.CaseNode(operand, tuple(branches), default)


def _parse_last_name(cursor: Cursor) -> str:
    """Parse a dotted name, and return its last part."""
    name = cursor.any_word()
    while cursor.take("."):
        name = cursor.any_word()
    return name


def _parse_list_until(cursor: Cursor, closing: str) -> tuple[Node, ...]:
    """Parse a possibly empty list of expressions, and the ``closing`` token that ends it."""
    if cursor.take(closing):
        return ()
    items = parse_list(cursor)
    cursor.expect(closing)
    return items


def parse_parenthesized_list(cursor: Cursor) -> tuple[Node, ...]:
    """Parse a comma-separated list of expressions in parentheses."""
    cursor.expect("(")
    items = parse_list(cursor)
    cursor.expect(")")
    return items


def parse_list(cursor: Cursor) -> tuple[Node, ...]:
    """Parse one or more comma-separated expressions."""
    items = [_parse_list_item(cursor)]
    while cursor.take(","):
        items.append(_parse_list_item(cursor))
    return tuple(items)


def _parse_list_item(cursor: Cursor) -> Node:
    """Parse one item of a list. A bare literal, which most items of long lists are, skips the operator levels."""
    if cursor.peek() in _ITEM_ENDS and cursor.key in (NUMBER, STRING):
        return _parse_primary(cursor)
    return parse_expression(cursor)


def starts_query(cursor: Cursor) -> bool:
    """Return True if SELECT, WITH, ``VALUES (`` or ``TABLE name`` is at the cursor, after any opening parentheses."""
    ahead = 0
    while (cursor.peek(ahead) if ahead else cursor.key) == "(":
        ahead += 1
    key = cursor.peek(ahead) if ahead else cursor.key
    is_call = cursor.peek(ahead + 1) == "("
    return key in ("select", "with") or key == ("values" if is_call else "table")


def holds_query(cursor: Cursor) -> bool:
    """Return True if the parenthesis that was just opened contains a query, not an expression or join that begins with
    one.

    ``((select 1) union …)`` is a query; ``((select 1) + 1)`` and ``((select 1) a join …)`` are not. This looks ahead at
    what follows the innermost query, so that nothing is parsed twice.
    """
    if not starts_query(cursor):
        return False
    inner = 0
    while cursor.peek(inner) == "(":
        inner += 1
    if not inner:
        return True
    offset = _find_end_of_parentheses(cursor, inner)
    for _ in range(inner - 1):
        if cursor.peek(offset) not in _QUERY_CONTINUATIONS:
            return False
        offset = _find_end_of_parentheses(cursor, offset)
    return cursor.peek(offset) in _QUERY_CONTINUATIONS


def _find_end_of_parentheses(cursor: Cursor, offset: int) -> int:
    """Return the lookahead offset just after the parenthesis that closes the innermost one open at ``offset``.

    The opening parenthesis lies before ``offset``. If it is never closed, return the offset of the statement's end.
    """
    depth = 1
    while depth:
        key = cursor.peek(offset)
        if key == "":
            return offset
        depth += (key == "(") - (key == ")")
        offset += 1
    return offset


def parse_subquery(cursor: Cursor) -> Query:
    from cratepy.sql.parse.grammar.queries import parse_query  # queries and expressions import each other

    return parse_query(cursor)
