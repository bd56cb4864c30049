"""Evaluates the usual JSON paths on whole arrays of documents, as ``path_evaluation`` does for one.

Those are lax paths of keys, wildcards, constant indexes and filters that compare with constants, such as
``$.lines[*] ? (@.price > 10).name``. None of them can fail. Any other path is left to the row function.

Each step maps one flat array of JSON texts, the *items*, to the next. Every item remembers the row of its document::

    $              {"a": [1, 7]}  {"a": 9}  {}       rows 0, 1, 2
    .a             [1, 7]  9                         rows 0, 1
    ? (@ > 5)      7  9                              rows 0, 1

As the last step shows, lax mode first replaces an array by its elements. If a step cannot be sure of an item, it marks
the row as *unsure*, and the row function computes that row again.

The *row function* computes one row in Python, and a ``PartialResult`` marks the rows that it has to compute. A parsed
path is a tree of ``Step`` objects whose top is the last step, and whose first operand is the path before it.
``Members`` splits containers into flat ``values``, and its ``rows`` tell from which text each one comes. The kind of a
text is MISSING if it is empty, as for an absent key, and UNSURE if it is NULL.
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

#: The most characters of a path and its variables. Each step is a pass over the batch and a level of recursion.
_PATH_CHARS_MAX: Final = 200
#: The steps that select items from those of the step before.
_ACCESSORS: Final = ("key", ".*", "[*]", "[]", "?")
#: A subscript is a 32-bit integer. The row function deals with larger ones.
_INDEX_END: Final = 2**31
#: The values of three-valued logic. In this order, AND is the minimum of its operands and OR is their maximum.
_FALSE, _UNKNOWN, _TRUE = range(3)


class _UnsupportedPath(Exception):
    """The path has a step that only the row function knows."""


class _Items(NamedTuple):
    """The items that a path has found so far, as three arrays of the same length."""

    texts: pa.Array
    #: The index of the item from which the path started. Within a filter, that is the item that is being tested.
    origins: np.ndarray
    #: The row of the item's document.
    rows: np.ndarray

    def derive(self, texts: pa.Array, parents: np.ndarray) -> _Items:
        """Return new items that come from these. ``parents`` selects the parent of each, by index or as a mask."""
        return _Items(texts, self.origins[parents], self.rows[parents])

    def select(self, mask: np.ndarray) -> _Items:
        """Return the items for which the mask is true."""
        return self if mask.all() else self.derive(self.texts.filter(mask), mask)


def path_kernel(name: str, texts: pa.Array, *arguments: pa.Array) -> PartialResult | None:
    """Compute ``jsonb_path_<name>(texts, path [, variables [, silent]])``, or return None to leave it to the rows.

    All arguments but the documents must be constant.
    """
    path_text, *options = map(constant_value_of, arguments)
    if path_text is None or None in options:
        return None
    variables = options[0] if options else "{}"
    if len(path_text + variables) > _PATH_CHARS_MAX or not variables.startswith("{"):
        return None
    try:
        path = parse_path(path_text)
        if path.is_strict:
            return None
        return _Evaluation(texts, variables).answer(name, path.top)
    # For an invalid path, it is the row function that raises the error.
    except _UnsupportedPath, CrateError:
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
            # All functions but `exists` return the texts, which must be spelled as the row function would.
            texts = found.texts if name == "exists" else keep_stable(found.texts)
            found = self._keep_present(found, texts)
            counts = np.bincount(found.rows, minlength=len(is_null))
            if name == "query":
                return PartialResult(build_lists(counts, found.texts), self._is_unsure & ~is_null)
            if name == "query_first":
                first_indexes = counts.cumsum() - counts
                values = take_strings(found.texts, first_indexes, counts > 0)
            elif name == "query_array":
                values = assemble(np.full(len(counts), ARRAY), found.rows, found.texts)
            else:
                values = pa.array(counts > 0)
        values = null_rows(values, np.flatnonzero(is_null))
        return PartialResult(values, self._is_unsure & ~is_null)

    def _keep_present(self, items: _Items, texts: pa.Array) -> _Items:
        """Give the items new texts, and drop those that are missing or unsure. Mark the rows of the unsure ones."""
        kinds = kinds_of(texts)
        unsure_rows = items.rows[kinds == UNSURE]
        self._is_unsure[unsure_rows] = True
        is_present = kinds > MISSING  # UNSURE and MISSING are the lowest kinds.
        return items._replace(texts=texts).select(is_present)

    def _evaluate(self, step: Step, start: _Items, symbol: str) -> _Items:
        """Return the items of a path that begins with ``symbol`` (``$`` or ``@``), for each item of ``start``."""
        if step.kind == symbol:
            return start._replace(origins=np.arange(len(start.texts)))
        if step.kind not in _ACCESSORS:
            raise _UnsupportedPath
        items = self._evaluate(step.operands[0], start, symbol)
        if step.kind != "[]":  # A subscript needs the array itself.
            items = _unwrap(items)
        match step:
            case Step("[*]"):
                return items
            case Step("key") if can_read_key(step.value):
                return self._keep_present(items, read_path(items.texts, step.value))
            case Step(".*"):
                members = Members(items.texts)
                values = items.derive(members.values, members.rows)
                # Only the members of objects count, and not the elements of nested arrays.
                return values.select(members.has_key)
            case Step("?", (_, condition)):
                truths = self._test(condition, items, "@")
                return items.select(truths == _TRUE)
            case Step("[]", (_, first, last)) if first is last:  # A single subscript, and not a range.
                members = _split_as_arrays(items.texts)
                positions = members.find_elements(_read_index(first))
                return self._keep_present(items, members.pick(positions))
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
            items = self._evaluate(step.operands[0], start, symbol)
            truths[items.origins] = _TRUE
        elif step.kind in COMPARISONS:
            items = _unwrap(self._evaluate(step.operands[0], start, symbol))
            item_truths = self._compare(step.kind, items, step.operands[1])
            # A comparison holds if it does for any item of its path, so this is an OR for each origin.
            np.maximum.at(truths, items.origins, item_truths)
        else:
            raise _UnsupportedPath
        return truths

    def _compare(self, operator: str, items: _Items, operand: Step) -> np.ndarray:
        """Return the truth of comparing each item with a scalar constant or variable."""
        if operand.kind == "constant":
            value = operand.value
        elif operand.kind == "variable" and operand.value in self._variables:
            value = self._variables[operand.value]
        else:
            raise _UnsupportedPath
        if isinstance(value, dict | list):
            raise _UnsupportedPath
        constant = pa.scalar(jsonb_text(value), pa.string())
        constants = pa.repeat(constant, len(items.texts))
        signs = compare_values(items.texts, constants)
        unsure_rows = items.rows[np.isnan(signs)]
        self._is_unsure[unsure_rows] = True
        # _FALSE is 0, so the product turns a mask into truths.
        if_same_kind = _TRUE * COMPARE[operator](signs, 0)
        # Values of different kinds cannot be compared, except that a null is unequal to any other value.
        kinds = kinds_of(items.texts)
        has_null = (kinds == NULL) | (value is None)
        if_null = _TRUE if operator in ("!=", "<>") else _FALSE
        if_other_kind = np.where(has_null, if_null, _UNKNOWN)
        return np.where(kinds == kinds_of(constants), if_same_kind, if_other_kind)


def _read_index(step: Step) -> int:
    """Return a constant subscript, or -1 for ``last``."""
    if step.kind == "last":
        return -1
    is_number = step.kind == "constant" and type(step.value) in (int, Decimal)
    if not is_number or not 0 <= step.value < _INDEX_END:
        raise _UnsupportedPath
    return int(step.value)


def _split_as_arrays(texts: pa.Array) -> Members:
    """Split each text into its elements. In lax mode, a value that is no array counts as an array of one element."""
    other_rows = np.flatnonzero(kinds_of(texts) != ARRAY)
    arrays = change_rows(texts, other_rows, lambda bare: concatenate("[", bare, "]"))
    return Members(arrays)


def _unwrap(items: _Items) -> _Items:
    """Replace each array by its elements."""
    if not (kinds_of(items.texts) == ARRAY).any():
        return items
    members = _split_as_arrays(items.texts)
    return items.derive(members.values, members.rows)
