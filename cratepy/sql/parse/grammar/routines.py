"""Parses DO and the temporary functions of PL/pgSQL, as far as migration tools and ORMs use that language.

For example, Sequelize sends ``DO 'BEGIN CREATE TYPE …; EXCEPTION WHEN duplicate_object THEN null; END'``. Anything that
cannot be run, such as a loop, is refused here, before a step has changed something.

A *step* is one statement of a body. A valid SQL step that is not supported is an exception to the above: its error is
returned as the ``refusal``, and the analyzer decides whether to raise it at once, or only when the step runs.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from typing import Final

from cratepy.errors import ParsingError, SQLParseError, StatementTooComplex, UnsupportedFeature
from cratepy.model.catalog.temporary_schemas import PG_TEMP
from cratepy.model.plan.routines import (
    CAUGHT_STATE,
    DIAGNOSTICS,
    Block,
    DiagnosticsStep,
    ErrorHandler,
    IfStep,
    RaiseStep,
    SqlStep,
    Step,
)
from cratepy.sql.parse import tree
from cratepy.sql.parse.excluded_features import name_excluded_feature
from cratepy.sql.parse.grammar.expressions import parse_expression
from cratepy.sql.parse.grammar.type_names import parse_type
from cratepy.sql.parse.statement_tree import RoutineNode, Statement
from cratepy.sql.parse.tokens import END, STRING, Cursor, tokenize_statements
from cratepy.sql.parse.unsupported_syntax import name_unsupported_syntax

#: How deeply blocks and IF statements may be nested.
ROUTINE_NESTING_MAX: Final = 16
#: The start of the SQLSTATEs that each of PostgreSQL's conditions stands for.
_CONDITIONS: Final = {
    "others": "",
    "feature_not_supported": "0A000",
    "data_exception": "22",
    "division_by_zero": "22012",
    "integrity_constraint_violation": "23",
    "not_null_violation": "23502",
    "foreign_key_violation": "23503",
    "unique_violation": "23505",
    "check_violation": "23514",
    "dependent_objects_still_exist": "2BP01",
    "invalid_schema_name": "3F000",
    "insufficient_privilege": "42501",
    "duplicate_column": "42701",
    "undefined_column": "42703",
    "undefined_object": "42704",
    "duplicate_object": "42710",
    "undefined_function": "42883",
    "undefined_table": "42P01",
    "duplicate_schema": "42P06",
    "duplicate_table": "42P07",
    "raise_exception": "P0001",
}
#: The first words of the SQL statements that can be steps.
_SQL_WORDS: Final = (
    "alter", "analyze", "comment", "create", "delete", "drop", "grant", "insert", "lock", "merge", "refresh", "reset",
    "revoke", "select", "set", "truncate", "update", "with",
)  # fmt: skip

#: An ERRCODE that is longer than a SQLSTATE is the name of a condition.
_SQLSTATE_CHARS: Final = 5
#: The levels of RAISE.
_LEVELS: Final = ("debug", "log", "info", "notice", "warning", "exception")

ParseSql = Callable[[Cursor], Statement]


def parse_routine(cursor: Cursor, parse_sql: ParseSql) -> RoutineNode | None:
    """Parse DO, or CREATE FUNCTION of a temporary function with OUT parameters. Return None for other statements."""
    start = cursor.index
    if cursor.take("do"):
        source = _parse_source(cursor)
        parser = _BodyParser(source, (), parse_sql)
        return RoutineNode(body=parser.parse(), refusal=parser.refusal)
    or_replace = cursor.take_words("create", "or", "replace")
    is_temporary = (or_replace or cursor.take("create")) and cursor.take_words("function", PG_TEMP, ".")
    # The cursor is at the function's name, so the token after "name (" begins the first parameter.
    if not is_temporary or cursor.peek(2) != "out" or not cursor.find_word("plpgsql"):
        cursor.rewind(start)
        return None
    name = cursor.name()
    parameters = cursor.parse_parenthesized(lambda: _parse_parameter(cursor))
    if len(dict(parameters)) < len(parameters):
        raise SQLParseError(f"The function {name} has two parameters of the same name")
    if cursor.take("returns"):
        parse_type(cursor)  # The parameters determine it.
    source = _parse_source(cursor)
    parser = _BodyParser(source, dict(parameters), parse_sql)
    return RoutineNode(
        body=parser.parse(),
        refusal=parser.refusal,
        name=name,
        parameters=parameters,
        or_replace=or_replace,
        source_chars=len(source),
    )


def _parse_parameter(cursor: Cursor) -> tuple[str, tree.TypeName]:
    if not cursor.take("out"):
        raise UnsupportedFeature("A function in PL/pgSQL can have only OUT parameters")
    return cursor.name(), parse_type(cursor)


def _parse_source(cursor: Cursor) -> str:
    """Parse the string with the body, and a LANGUAGE clause before or after it."""
    _skip_language(cursor)
    cursor.take("as")
    source = cursor.string()
    _skip_language(cursor)
    return source


def _skip_language(cursor: Cursor) -> None:
    if cursor.take("language") and (name := cursor.string() if cursor.key == STRING else cursor.name()) != "plpgsql":
        raise UnsupportedFeature(f"A block in the language {name} is not supported")


def _reread(cursor: Cursor) -> Cursor:
    """Return a cursor whose statement starts at the current token of another."""
    return tokenize_statements(cursor.source[cursor.start : cursor.end])[0]


def _parse_sqlstate(cursor: Cursor) -> str:
    if not re.fullmatch("[0-9A-Za-z]{5}", cursor.text):
        raise cursor.error("expecting a SQLSTATE")
    return cursor.string()


def _find_condition(name: str) -> str:
    """Return the start of the SQLSTATEs that a condition stands for."""
    if name not in _CONDITIONS:
        raise UnsupportedFeature(f"The condition {name} is not supported in PL/pgSQL")
    return _CONDITIONS[name]


def _parse_raise(cursor: Cursor) -> RaiseStep:
    """Parse the rest of ``RAISE [level] 'format', arguments [USING options]``, or of a RAISE alone."""
    if cursor.key == END:
        return RaiseStep(level="again")
    level = cursor.advance() if cursor.key in _LEVELS else "exception"
    if cursor.key != STRING:
        raise UnsupportedFeature("RAISE without a message is not supported. Write RAISE 'message' USING ERRCODE = …")
    # Split the format at each placeholder: 'a % b %% c' becomes ["a ", " b % c"].
    pieces, arguments = [""], []
    for part in re.split("(%%?)", cursor.string()):
        if part == "%":
            pieces.append("")
        else:
            pieces[-1] += "%" if part == "%%" else part
    while cursor.take(","):
        start = cursor.start
        parse_expression(cursor)
        arguments.append(cursor.snippet(start, cursor.index))
    if level == "notice" and not arguments:
        pieces = ["%".join(pieces)]  # Earlier releases accept a single % in such a notice.
    if len(arguments) != len(pieces) - 1:
        raise SQLParseError("RAISE needs one parameter for each % in its message")
    options = dict(cursor.parse_list(_parse_raise_option)) if cursor.take("using") else {}
    return RaiseStep(
        level=level,
        pieces=tuple(pieces),
        arguments=tuple(arguments),
        sqlstate=options.pop("errcode", ""),
        detail="\n".join(options.values()),
    )


def _parse_raise_option(cursor: Cursor) -> tuple[str, str]:
    name = cursor.any_word()
    if not cursor.take(":="):
        cursor.expect("=")
    # "ERRCODE = SQLSTATE" passes on the code of the error that a handler has caught.
    if name == "errcode" and cursor.take(CAUGHT_STATE):
        return name, CAUGHT_STATE
    if name not in ("errcode", "detail", "hint") or cursor.key != STRING or cursor.peek() not in (",", END):
        raise UnsupportedFeature("USING in RAISE is supported only with ERRCODE, DETAIL and HINT as string constants")
    if name != "errcode":
        return name, cursor.string()
    if len(cursor.text) <= _SQLSTATE_CHARS:
        return name, _parse_sqlstate(cursor)
    # The name of a class of errors stands for its first code, as "data_exception" does for 22000.
    return name, _find_condition(cursor.string()).ljust(_SQLSTATE_CHARS, "0")


class _BodyParser:
    """Parses a body. The tokenizer cuts it at each semicolon, so ``_cursor`` moves from one piece to the next."""

    def __init__(self, source: str, parameters: Collection[str], parse_sql: ParseSql) -> None:
        self._pieces = iter(tokenize_statements(source))
        self._parameters = parameters
        self._parse_sql = parse_sql
        self.refusal = ""
        self._cursor = self._take_piece()

    def parse(self) -> Block:
        if self._cursor.key == "declare":
            raise UnsupportedFeature("DECLARE is not supported in PL/pgSQL")
        self._cursor.expect("begin")
        block = self._parse_block(depth=1)
        rest = self._cursor if self._cursor.key != END else next(self._pieces, None)
        if rest is not None:
            raise rest.error("expecting <EOF>")
        return block

    def _take_piece(self) -> Cursor:
        if (piece := next(self._pieces, None)) is None:
            raise ParsingError("The body in PL/pgSQL lacks an END")
        return piece

    def _parse_block(self, depth: int) -> Block:
        steps, handlers = self._parse_steps(depth), []
        if self._cursor.take("exception"):
            while self._cursor.take("when"):
                prefixes = [self._parse_condition()]
                while self._cursor.take("or"):
                    prefixes.append(self._parse_condition())
                self._cursor.expect("then")
                handlers.append(ErrorHandler(tuple(prefixes), self._parse_steps(depth)))
        self._cursor.expect("end")
        return Block(steps, tuple(handlers))

    def _parse_condition(self) -> str:
        """Parse a condition of WHEN, and return the start of its SQLSTATEs."""
        if self._cursor.take("sqlstate"):
            # A code that ends with 000 stands for its whole class.
            return _parse_sqlstate(self._cursor).removesuffix("000")
        return _find_condition(self._cursor.any_word())

    def _parse_steps(self, depth: int) -> tuple[Step, ...]:
        if depth > ROUTINE_NESTING_MAX:
            raise StatementTooComplex(f"PL/pgSQL may be nested at most {ROUTINE_NESTING_MAX} levels deep")
        steps: list[Step] = []
        while self._cursor.key not in ("end", "exception", "when", "else", "elsif", END):
            if self._cursor.take_words("get", "stacked", "diagnostics"):
                steps += self._cursor.parse_list(self._parse_diagnostic)
            elif not self._cursor.take("null"):
                steps.append(self._parse_step(depth))
            if self._cursor.key != END:
                raise self._cursor.error("expecting ';'")
            self._cursor = self._take_piece()
        return tuple(steps)

    def _parse_step(self, depth: int) -> Step:
        cursor = self._cursor
        if cursor.take("begin"):
            return self._parse_block(depth + 1)
        if cursor.take("if"):
            return self._parse_if(depth + 1)
        if cursor.take("raise"):
            return _parse_raise(cursor)
        if cursor.take("perform"):
            return self._parse_sql_step("SELECT ")
        if cursor.key in ("call", "listen", "notify") and (excluded := name_excluded_feature(_reread(cursor))):
            self.refusal = self.refusal or excluded.message
        elif cursor.key not in _SQL_WORDS:
            raise UnsupportedFeature(f"A statement that starts with {cursor.text.upper()} is not supported in PL/pgSQL")
        return self._parse_sql_step("")

    def _parse_if(self, depth: int) -> IfStep:
        branches: list[tuple[str, tuple[Step, ...]]] = []
        while not branches or self._cursor.take("elsif"):
            start = self._cursor.start
            parse_expression(self._cursor)
            condition = self._cursor.snippet(start, self._cursor.index)
            self._cursor.expect("then")
            branches.append((condition, self._parse_steps(depth)))
        otherwise = self._parse_steps(depth) if self._cursor.take("else") else ()
        self._cursor.expect("end")
        self._cursor.expect("if")
        return IfStep(tuple(branches), otherwise)

    def _parse_sql_step(self, text: str) -> SqlStep:
        """Append the rest of the piece to ``text``, except for a clause ``INTO parameter``, and check its syntax."""
        cursor, into, previous = self._cursor, "", ""
        start, may_have_into = cursor.start, cursor.key in ("select", "with", "insert", "update", "delete")
        while cursor.key != END:
            if may_have_into and cursor.key == "into" and previous not in ("insert", "merge"):
                text += cursor.snippet(start, cursor.index) + "\n"
                cursor.advance()
                into, start = self._parse_target(), cursor.start
                if cursor.key == ",":
                    raise UnsupportedFeature("INTO with several targets is not supported in PL/pgSQL")
            else:
                previous = cursor.advance()
        text += cursor.snippet(start, cursor.index)
        (statement,) = tokenize_statements(text)
        if statement.key == "create" and statement.find_word("plpgsql") and statement.find_word(PG_TEMP):
            raise UnsupportedFeature("Creating a function in PL/pgSQL is not supported within PL/pgSQL")
        try:
            self._parse_sql(statement)
        except UnsupportedFeature as error:
            self.refusal = self.refusal or error.message
        except ParsingError:
            if (unsupported := name_unsupported_syntax(statement)) is None:
                raise
            self.refusal = self.refusal or unsupported.message
        if statement.parameters:
            raise SQLParseError("A statement in PL/pgSQL cannot have placeholders")
        return SqlStep(text, into)

    def _parse_diagnostic(self, cursor: Cursor) -> DiagnosticsStep:
        into = self._parse_target()
        if not cursor.take(":="):
            cursor.expect("=")
        if (item := cursor.any_word()) not in DIAGNOSTICS:
            raise UnsupportedFeature(f"{item.upper()} is not supported in GET STACKED DIAGNOSTICS")
        return DiagnosticsStep(into, item)

    def _parse_target(self) -> str:
        if (name := self._cursor.any_word()) not in self._parameters:
            raise SQLParseError(f'"{name}" is not an OUT parameter')
        return name
