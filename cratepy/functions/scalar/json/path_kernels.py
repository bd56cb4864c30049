"""Evaluates the usual JSON paths on whole arrays of documents, as ``path_evaluation`` does for one.

Those are lax paths of keys, wildcards, constant indexes and filters that compare with constants, such as
``$.lines[*] ? (@.price > 10).name``. None of them can fail. Any other path is left to the row function.
"""

from __future__ import annotations

from decimal import Decimal
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.functions.kernel_utils import PartialResult, constant_value_of, to_mask
from cratepy.functions.scalar.json.comparing_kernels import compare_values
from cratepy.functions.scalar.json.path_evaluation import COMPARE
from cratepy.functions.scalar.json.path_parser import COMPARISONS, Step, parse_path
from cratepy.functions.scalar.json.reading_kernels import keep_stable
from cratepy.functions.scalar.list_elements import build_lists
from cratepy.types.canonical_strings import json_document, jsonb_text
from cratepy.types.json_columns import ARRAY, MISSING, NULL, UNSURE, can_read_key, kinds_of, read_path
from cratepy.types.json_members import Members, assemble
from cratepy.types.string_arrays import change_rows, concatenate, null_rows, take_strings

_PATH_CHARS_MAX: Final = 200
#: In this order, AND is the minimum of the truths and OR is their maximum.
_FALSE, _UNKNOWN, _TRUE = range(3)


class _UnsupportedPath(Exception):
    """The path has a step that only the row function knows."""


class _Items(NamedTuple):
    """JSON texts, each with the index of the item from which its path started, and with the row of its document."""

    texts: pa.Array
    origins: np.ndarray
    rows: np.ndarray

    def derive(self, texts: pa.Array, parents: np.ndarray) -> _Items:
        return _Items(texts, self.origins[parents], self.rows[parents])

    def select(self, mask: np.ndarray) -> _Items:
        return self if mask.all() else self.derive(self.texts.filter(mask), mask)


def path_kernel(name: str, texts: pa.Array, *arguments: pa.Array) -> PartialResult | None:
    """Compute ``jsonb_path_<name>``, if all arguments but the documents are constant."""
    text, *options = map(constant_value_of, arguments)
    variables = options[0] if options else "{}"
    if text is None or None in options or len(text + variables) > _PATH_CHARS_MAX or not variables.startswith("{"):
        return None
    try:
        path = parse_path(text)
        return None if path.is_strict else _Evaluation(texts, variables).answer(name, path.top)
    except (_UnsupportedPath, CrateError):
        return None


class _Evaluation:
    """One evaluation of a path for a batch, which notes the rows of which it is not sure."""

    def __init__(self, texts: pa.Array, variables: str) -> None:
        self._documents = _Items(texts, np.arange(len(texts)), np.arange(len(texts)))
        self._variables = json_document(variables)
        self._is_unsure: np.ndarray = np.zeros(len(texts), bool)

    def answer(self, name: str, top: Step) -> PartialResult:
        """Return the results of the function with this name."""
        is_null = to_mask(self._documents.texts.is_null())
        if name == "match":
            truths = self._test(top, self._documents, "$")
            values = pa.array(truths == _TRUE, mask=truths == _UNKNOWN)
        else:
            found = self._evaluate(top, self._documents, "$")
            found = self._keep_present(found, found.texts if name == "exists" else keep_stable(found.texts))
            counts = np.bincount(found.rows, minlength=len(is_null))
            if name == "query":
                return PartialResult(build_lists(counts, found.texts), self._is_unsure & ~is_null)
            if name == "query_first":
                values = take_strings(found.texts, counts.cumsum() - counts, counts > 0)
            elif name == "query_array":
                values = assemble(np.full(len(counts), ARRAY), found.rows, found.texts)
            else:
                values = pa.array(counts > 0)
        return PartialResult(null_rows(values, np.flatnonzero(is_null)), self._is_unsure & ~is_null)

    def _keep_present(self, items: _Items, texts: pa.Array) -> _Items:
        kinds = kinds_of(texts)
        self._is_unsure[items.rows[kinds == UNSURE]] = True
        return items._replace(texts=texts).select(kinds > MISSING)

    def _evaluate(self, step: Step, start: _Items, symbol: str) -> _Items:
        """Return the items of a path that begins with ``symbol``, which stands for each item of ``start``."""
        if step.kind == symbol:
            return start._replace(origins=np.arange(len(start.texts)))
        if step.kind not in ("key", ".*", "[*]", "[]", "?"):
            raise _UnsupportedPath
        items = self._evaluate(step.operands[0], start, symbol)
        items = items if step.kind == "[]" else _unwrap(items)
        match step:
            case Step("[*]"):
                return items
            case Step("key") if can_read_key(step.value):
                return self._keep_present(items, read_path(items.texts, step.value))
            case Step(".*"):
                members = Members(items.texts)
                return items.derive(members.values, members.rows).select(members.has_key)
            case Step("?", (_, condition)):
                return items.select(self._test(condition, items, "@") == _TRUE)
            case Step("[]", (_, first, last)) if first is last:
                members = _split_as_arrays(items.texts)
                return self._keep_present(items, members.pick(members.find_elements(_read_index(first))))
        raise _UnsupportedPath

    def _test(self, step: Step, start: _Items, symbol: str) -> np.ndarray:
        """Return the truth of a condition for each item of ``start``."""
        truths = np.full(len(start.texts), _FALSE)
        if step.kind in ("&&", "||"):
            left, right = (self._test(operand, start, symbol) for operand in step.operands)
            truths = np.minimum(left, right) if step.kind == "&&" else np.maximum(left, right)
        elif step.kind == "!":
            truths = _TRUE - self._test(step.operands[0], start, symbol)
        elif step.kind == "exists":
            truths[self._evaluate(step.operands[0], start, symbol).origins] = _TRUE
        elif step.kind in COMPARISONS:
            items = _unwrap(self._evaluate(step.operands[0], start, symbol))
            np.maximum.at(truths, items.origins, self._compare(step.kind, items, step.operands[1]))
        else:
            raise _UnsupportedPath
        return truths

    def _compare(self, symbol: str, items: _Items, operand: Step) -> np.ndarray:
        value = self._variables.get(operand.value, []) if operand.kind == "variable" else operand.value
        if operand.kind not in ("constant", "variable") or isinstance(value, dict | list):
            raise _UnsupportedPath
        constants = pa.repeat(pa.scalar(jsonb_text(value), pa.string()), len(items.texts))
        kinds, signs = kinds_of(items.texts), compare_values(items.texts, constants)
        self._is_unsure[items.rows[np.isnan(signs)]] = True
        if_unlike = np.where((kinds == NULL) | (value is None), _TRUE * (symbol in ("!=", "<>")), _UNKNOWN)
        return np.where(kinds == kinds_of(constants), _TRUE * COMPARE[symbol](signs, 0), if_unlike)


def _read_index(step: Step) -> int:
    if step.kind == "last":
        return -1
    if step.kind != "constant" or type(step.value) not in (int, Decimal) or not 0 <= step.value < 2**31:
        raise _UnsupportedPath
    return int(step.value)


def _split_as_arrays(texts: pa.Array) -> Members:
    return Members(
        change_rows(texts, np.flatnonzero(kinds_of(texts) != ARRAY), lambda bare: concatenate("[", bare, "]"))
    )


def _unwrap(items: _Items) -> _Items:
    """Replace each array by its elements."""
    if not (kinds_of(items.texts) == ARRAY).any():
        return items
    members = _split_as_arrays(items.texts)
    return items.derive(members.values, members.rows)
