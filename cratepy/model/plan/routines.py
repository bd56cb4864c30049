"""Defines the part of PL/pgSQL that a session can run, in a DO statement or in a temporary function.

A step keeps its SQL as text, because it is compiled only when its turn comes: an earlier step may create its table.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.types.data_types import Field

#: The items of GET STACKED DIAGNOSTICS.
DIAGNOSTICS: Final = ("returned_sqlstate", "message_text", "pg_exception_detail")

#: The variables with the SQLSTATE and the message of the error that a handler has caught. RAISE can name them.
CAUGHT_STATE: Final = "sqlstate"
CAUGHT_MESSAGE: Final = "sqlerrm"


class SqlStep(msgspec.Struct, frozen=True, tag="sql"):
    """A SQL statement, and the OUT parameter that gets its first row, if any."""

    text: str
    into: str = ""


class RaiseStep(msgspec.Struct, frozen=True, kw_only=True, tag="raise"):
    """RAISE. The level ``again`` stands for a RAISE alone, which repeats the error that was caught."""

    level: str
    #: The message, cut at each ``%``, and the SQL of the values for the gaps.
    pieces: tuple[str, ...] = ()
    arguments: tuple[str, ...] = ()
    sqlstate: str = ""
    detail: str = ""


class DiagnosticsStep(msgspec.Struct, frozen=True, tag="diagnostics"):
    """GET STACKED DIAGNOSTICS, which gives an OUT parameter one of the ``DIAGNOSTICS`` of the error that was caught."""

    into: str
    item: str


class IfStep(msgspec.Struct, frozen=True, tag="if"):
    """The conditions of IF and ELSIF with their steps, and the steps of ELSE."""

    branches: tuple[tuple[str, tuple[Step, ...]], ...]
    otherwise: tuple[Step, ...]


class ErrorHandler(msgspec.Struct, frozen=True):
    """A WHEN clause, which catches the errors whose SQLSTATE starts with one of the prefixes."""

    prefixes: tuple[str, ...]
    steps: tuple[Step, ...]


class Block(msgspec.Struct, frozen=True, tag="block"):
    """``BEGIN steps EXCEPTION handlers END``."""

    steps: tuple[Step, ...]
    handlers: tuple[ErrorHandler, ...] = ()


Step = SqlStep | RaiseStep | DiagnosticsStep | IfStep | Block


class OutParameter(msgspec.Struct, frozen=True):
    """A result of a function. It has a field for each column if its type is a table, and otherwise a single one."""

    name: str
    fields: tuple[Field, ...]
    is_row: bool


class Routine(msgspec.Struct, frozen=True):
    """The body and the results of a temporary function, or the body of a DO statement."""

    body: Block
    parameters: tuple[OutParameter, ...] = ()
    #: The length of the source, by which a session counts the memory of its functions.
    source_chars: int = 0
