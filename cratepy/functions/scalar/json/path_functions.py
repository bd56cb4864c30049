"""Declares the ``jsonb_path_`` functions. There is no type ``jsonpath``, so they take the path as text."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from cratepy import limits
from cratepy.errors import BadRequest
from cratepy.functions.scalar.json.json_documents import expect, to_document
from cratepy.functions.scalar.json.path_evaluation import Evaluation, PathMismatch
from cratepy.functions.scalar.json.path_kernels import path_kernel
from cratepy.functions.scalar.json.path_parser import parse_path
from cratepy.functions.signatures import Declaration, Row, Signature, TableFunctionDeclaration, signatures
from cratepy.functions.size_prediction import with_size_check
from cratepy.functions.sliced_kernels import for_all_types
from cratepy.types.canonical_strings import jsonb_text
from cratepy.types.data_types import JSONB, DataType, array_of
from cratepy.types.memory_checks import check_result
from cratepy.types.value_sizes import OBJECT_BYTES, value_bytes


def _make_row(compute: Callable[[Evaluation, bool], Any]) -> Callable[..., Any]:
    """Return the row function that calls ``compute`` with the evaluation and the argument ``silent``.

    If the document does not fit the path, it returns NULL for a silent call, and otherwise raises BadRequest.
    """

    def row(target: str, path: str, variables: str = "{}", is_silent: bool = False) -> Any:
        known = expect("object", to_document(variables, JSONB))
        evaluation = Evaluation(parse_path(path), to_document(target, JSONB), known, size=len(target) + len(variables))
        try:
            return compute(evaluation, is_silent)
        except PathMismatch as mismatch:
            if is_silent:
                return None
            raise BadRequest(str(mismatch)) from None

    return row


def _collect(evaluation: Evaluation, is_silent: bool) -> list[str]:
    """Return the texts of the items. A silent call keeps those before a mismatch.

    The items may contain each other, so their size is checked while they grow.
    """
    texts: list[str] = []
    size = checked = 0
    try:
        for item in evaluation.items():
            texts.append(jsonb_text(item))
            size += value_bytes(texts[-1]) + OBJECT_BYTES
            if size > checked + limits.LARGE_VALUE_BYTES:
                check_result("a JSON path", size, largest_argument=len(texts[0]) + OBJECT_BYTES, reserved_bytes=checked)
                checked = size
    except PathMismatch:
        if not is_silent:
            raise
    return texts


def _match(evaluation: Evaluation, is_silent: bool) -> bool | None:
    match _collect(evaluation, is_silent):
        case ["true" | "false" | "null" as truth]:
            return None if truth == "null" else truth == "true"
    raise PathMismatch("single boolean result is expected")


def match_silently(document: str, path: str) -> bool | None:
    """Implement ``document @@ path``."""
    truth: bool | None = _make_row(_match)(document, path, is_silent=True)
    return truth


def _query_rows(values: Sequence[Any], types: tuple[DataType, ...]) -> Iterator[Row]:
    query = with_size_check("jsonb_path_query", _make_row(_collect), types, array_of(JSONB))
    return zip(() if None in values else query(*values))


def _signatures(result: str) -> tuple[Signature, ...]:
    return signatures(*(f"jsonb,text{more} -> {result}" for more in ("", ",jsonb", ",jsonb,boolean")))


def _declare(name: str, result: str, compute: Callable[[Evaluation, bool], Any]) -> Declaration:
    return Declaration(
        name=f"jsonb_path_{name}",
        signatures=_signatures(result),
        row=_make_row(compute),
        arrow=for_all_types(partial(path_kernel, name)),
        is_costly=True,
    )


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    _declare("exists", "boolean", lambda evaluation, _is_silent: evaluation.exists()),
    _declare("match", "boolean", _match),
    _declare("query_array", "jsonb", lambda *arguments: f"[{', '.join(_collect(*arguments))}]"),
    _declare("query_first", "jsonb", lambda *arguments: next(iter(_collect(*arguments)), None)),
)

TABLE_FUNCTIONS: Final = (
    TableFunctionDeclaration(
        name="jsonb_path_query",
        signatures=_signatures("jsonb"),
        columns=lambda _arguments, _result: (("jsonb_path_query", JSONB),),
        rows=_query_rows,
        arrow=for_all_types(partial(path_kernel, "query")),
    ),
)
