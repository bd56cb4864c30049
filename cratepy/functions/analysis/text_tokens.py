"""Implements the table function ``text_tokens(text [, analyzer [, version]])``, which shows what an index would hold.

The SQL analyzer fills in the defaults, and appends the custom analyzers that the call may name, as JSON.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from cratepy.errors import AnalyzerUnknown, BadRequest
from cratepy.functions.analysis.analyzers import DEFAULT_ANALYZER, find_analyzer
from cratepy.functions.signatures import Row, TableFunctionDeclaration, signatures
from cratepy.model.catalog.full_text import FIRST_ANALYZER_VERSION, NEWEST_ANALYZER_VERSION, AnalyzerDefinition
from cratepy.resources.work_budget import leave_event_loop
from cratepy.support.decoders import make_json_decoder
from cratepy.types.data_types import INTEGER, TEXT, DataType
from cratepy.types.memory_checks import reserve

TEXT_TOKENS: Final = "text_tokens"
#: The longest text. All its tokens are made at once, while no other thread runs.
TEXT_TOKENS_CHARS_MAX: Final = 100_000
#: The memory for a text in which each character is a token.
_CHARACTER_WORK_BYTES: Final = 300


def _list_tokens(values: Sequence[Any], _types: tuple[DataType, ...]) -> Iterator[Row]:
    return iter(() if None in values else _analyze(*values))


def _analyze(
    text: str, name: str = DEFAULT_ANALYZER, version: int = NEWEST_ANALYZER_VERSION, custom: str = "[]"
) -> list[Row]:
    leave_event_loop()
    from cratepy.functions.analysis.index_analyzers import get_analyzer  # imports tantivy

    if not FIRST_ANALYZER_VERSION <= version <= NEWEST_ANALYZER_VERSION:
        raise BadRequest(f"The version of an analyzer must be from 1 to {NEWEST_ANALYZER_VERSION}, not {version}")
    if len(text) > TEXT_TOKENS_CHARS_MAX:
        raise BadRequest(f"text_tokens takes at most {TEXT_TOKENS_CHARS_MAX} characters, not {len(text)}")
    definition = find_analyzer(name, make_json_decoder(list[AnalyzerDefinition]).decode(custom), version)
    if definition is None:
        raise AnalyzerUnknown(f"Analyzer '{name}' unknown")
    reserve(TEXT_TOKENS, 0, work_bytes=_CHARACTER_WORK_BYTES * len(text))
    return [(token.text, token.position + 1) for token in get_analyzer(definition).tokens(text)]


TABLE_FUNCTIONS: Final = (
    TableFunctionDeclaration(
        name=TEXT_TOKENS,
        signatures=signatures("text -> record", "text,text -> record", "text,text,integer -> record"),
        columns=lambda _arguments, _result: (("token", TEXT), ("position", INTEGER)),
        rows=_list_tokens,
    ),
)
