"""Translates SQL text with sqlglot into cratepy's SQL: PostgreSQL's, plus :mod:`cratepy.sql.dialects.rewrites`.

Queries, writes, and CREATE and DROP of tables and views are translated. Other statements pass through unchanged, so
that SET, REFRESH and COPY work in every dialect.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Container
from typing import Final

from sqlglot import exp
from sqlglot.dialects.dialect import Dialect
from sqlglot.errors import ErrorLevel, ParseError, SqlglotError, TokenError
from sqlglot.tokens import Token, TokenType

from cratepy.errors import ParsingError, StatementTooComplex, UnsupportedFeature
from cratepy.resources.work_budget import count_text
from cratepy.sql.dialects.quoting import find_incompatible_escape, find_pasted_keyword, find_unquoted
from cratepy.sql.dialects.rewrites import KEPT_CALLS, rewrite_tree
from cratepy.sql.parse.parser import parse

#: The syntax nodes that sqlglot's parser may build for each token, including those it discards when it backtracks.
DIALECT_NODES_PER_TOKEN_MAX: Final = 100
#: Brackets after the names of types, as in ``struct(struct(…))``, that may be nested in another dialect.
DIALECT_TYPE_NESTING_MAX: Final = 8

_TRANSLATED: Final = frozenset({"select", "with", "from", "values", "(", "insert", "update", "delete", "merge"})
_DEFINITION: Final = re.compile(r"(create|drop)\s+(or\s+replace\s+|temp\w*\s+)*(table|view)\b", re.IGNORECASE)
_EXPLAIN: Final = re.compile(r"explain\s+((analyze|verbose)\s+)?(?!explain|\s|\()", re.IGNORECASE)
#: How many subexpressions are tried to find the untranslatable one, and how much of it an error shows.
_SUSPECTS_MAX: Final = 100
_SHOWN_CHARS: Final = 100


def translate_statements(text: str, name: str) -> list[tuple[int, str]] | None:
    """Translate SQL text from the dialect ``name``, and return each statement with its offset in the text.

    Return None if the text refers to pg_catalog, which marks it as a driver's query in PostgreSQL's SQL.
    """
    count_text(len(text))
    try:
        all_tokens = Dialect.get_or_raise(name).tokenize(text)
    except TokenError as error:
        if "pg_catalog." in text:
            return None
        raise ParsingError(f"Not readable as {name}: {error.__cause__ or error}") from error
    if "pg_catalog." in text and _names_catalog(all_tokens):
        return None
    groups = itertools.groupby(all_tokens, lambda token: token.token_type is TokenType.SEMICOLON)
    statements = []
    runs = [(is_end, list(tokens)) for is_end, tokens in groups]
    for (is_end, tokens), following in itertools.zip_longest(runs, runs[1:]):
        if not is_end:
            start, end = tokens[0].start, following[1][0].start if following else len(text)
            statements.append((start, _translate_statement(text, tokens, end, name)))
    return statements


def _names_catalog(tokens: list[Token]) -> bool:
    """Return True if the SQL refers to pg_catalog. A user's string that mentions it must not change the dialect."""
    return any(
        (token.text == "pg_catalog" and following.token_type is TokenType.DOT)
        or (re.fullmatch(r"pg_catalog\.\w+", token.text) and following.token_type is TokenType.DCOLON)
        for token, following in itertools.pairwise(tokens)
    )


def _translate_statement(text: str, tokens: list[Token], end: int, name: str) -> str:
    """Translate one statement from the dialect ``name``, or pass it through if its kind is not translated."""
    statement_text = text[tokens[0].start : end]
    if (explain := _EXPLAIN.match(statement_text)) and (
        explained := translate_statements(statement_text[explain.end() :], name)
    ):
        return explain[0] + explained[0][1]
    if tokens[0].text.lower() not in _TRANSLATED and not _DEFINITION.match(statement_text):
        return _pass_through(statement_text, text, tokens, name)
    for token, following in itertools.pairwise(tokens):
        if token.token_type is TokenType.VAR and following.token_type is TokenType.L_PAREN:
            token.text = KEPT_CALLS.get(token.text.lower(), token.text)
    # Number the parameters before the translation moves or repeats any of them.
    marks = [token for token in tokens if token.token_type is TokenType.PLACEHOLDER and token.text == "?"]
    for number, token in enumerate(marks, 1):
        token.token_type, token.text = TokenType.VAR, f"${number}"
    try:
        tree = _parse(text, tokens, name)
        if tree is None or isinstance(tree, exp.Command):
            return _pass_through(statement_text, text, tokens, name)
        _refuse_token(find_pasted_keyword(tree, tokens), name)
        output = _generate_checked_sql(rewrite_tree(tree, name, source_chars=len(text)), tokens[0], name)
        _refuse_token(find_unquoted(tokens, output, lambda: _translate_again(text, tokens, name)), name)
        return output
    except ParseError as error:
        found = error.errors[0] if error.errors else {}
        word = found.get("highlight") or ""
        line, column = found.get("line") or 1, max((found.get("col") or 1) - len(word) + 1, 1)
        raise ParsingError.at_line(line, column, f"not readable as {name} at '{word}'") from error
    except RecursionError as error:
        raise StatementTooComplex(f"The statement is nested too deeply to be read as {name}") from error
    except (SqlglotError, AttributeError, LookupError, TypeError, ValueError) as error:
        # A call with the wrong number or kind of arguments can make sqlglot raise any of these.
        raise UnsupportedFeature.at_line(tokens[0].line, 1, f"cannot be translated from {name}: {error}") from error


def _parse(text: str, tokens: list[Token], name: str) -> exp.Expr | None:
    """Parse one statement with sqlglot, limiting the nodes that it builds because its backtracking can
    be exponential.
    """
    nodes_max = DIALECT_NODES_PER_TOKEN_MAX * len(tokens)
    parser = Dialect.get_or_raise(name).parser(max_nodes=nodes_max)
    if _type_nesting(tokens, parser.TYPE_TOKENS) > DIALECT_TYPE_NESTING_MAX:
        raise StatementTooComplex(f"The statement is nested too deeply to be read as {name}")
    try:
        return parser.parse(tokens, text)[0]
    finally:
        # sqlglot treats its own limit as a syntax error, and may go on to parse the text in another way.
        if parser._node_count > nodes_max:
            raise StatementTooComplex(f"The statement is too complex to be read as {name}")


def _type_nesting(tokens: list[Token], type_tokens: Container[TokenType]) -> int:
    """Return how deeply brackets after type names are nested. sqlglot reads each as a type first, and
    builds no node.
    """
    depths, deepest = [0], 0
    for before, token in itertools.pairwise(tokens):
        if token.token_type in (TokenType.L_PAREN, TokenType.L_BRACKET):
            depths.append(depths[-1] + (before.token_type in type_tokens))
            deepest = max(deepest, depths[-1])
        elif token.token_type in (TokenType.R_PAREN, TokenType.R_BRACKET) and len(depths) > 1:
            depths.pop()
    return deepest


def _pass_through(statement_text: str, text: str, tokens: list[Token], name: str) -> str:
    """Return ``statement_text``, one statement of ``text``, unchanged after checking its quoted tokens.

    Raises UnsupportedFeature if our parser would end one of them elsewhere than the dialect ``name`` does.
    """
    _refuse_token(find_incompatible_escape(text, tokens), name)
    return statement_text


def _translate_again(text: str, tokens: list[Token], name: str) -> str:
    """Parse and translate the tokens again, after ``find_unquoted`` has put marks into their text.

    Return "" if sqlglot fails.
    """
    try:
        tree = _parse(text, tokens, name)
        return "" if tree is None else _generate_sql(rewrite_tree(tree, name, source_chars=len(text)))
    except SqlglotError, AttributeError, LookupError, TypeError, ValueError:
        return ""


def _refuse_token(token: Token | None, name: str) -> None:
    """Raise UnsupportedFeature for a quoted token that would be read as SQL. Do nothing for None."""
    if token is not None:
        problem = f"this quoted text cannot be translated from {name}: it would be read as SQL"
        raise UnsupportedFeature.at_line(token.line, max(token.col - token.end + token.start, 1), problem)


def _generate_checked_sql(tree: exp.Expr, first: Token, name: str) -> str:
    """Return the tree as cratepy SQL. If that fails to parse, raise UnsupportedFeature naming the subexpression."""
    try:
        text = _generate_sql(tree)
        parse(text)
    except (SqlglotError, ParsingError) as error:
        parts = [part for part in tree.walk() if isinstance(part, exp.Func | exp.Query | exp.Binary)]
        culprit = next(filter(_is_untranslatable, reversed(parts[:_SUSPECTS_MAX])), tree)
        place = next((part.meta for part in culprit.dfs() if "line" in part.meta), None)
        line, column = (place["line"], place["col"] - place["end"] + place["start"]) if place else (first.line, 1)
        shown = culprit.sql(name)[:_SHOWN_CHARS]
        raise UnsupportedFeature.at_line(line, column, f"{shown} cannot be translated from {name}") from error
    return text


def _is_untranslatable(part: exp.Expr) -> bool:
    """Return True if the subexpression cannot be written as SQL that cratepy parses."""
    try:
        parse(f"SELECT ({_generate_sql(part)})")
    except SqlglotError, ParsingError:
        return True
    return False


def _generate_sql(tree: exp.Expr) -> str:
    """Generate PostgreSQL text from a sqlglot tree, raising on any unsupported construct."""
    return tree.sql("postgres", unsupported_level=ErrorLevel.IMMEDIATE, comments=False)
