"""Evaluates ``label_replace`` and ``label_join``.

Arrow matches the patterns with RE2, which has Go's syntax and takes linear time. It returns only named groups, so each
group is given a name first. A replacement has the syntax of Go's ``Regexp.Expand``.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

import pyarrow as pa

from cratepy.errors import PromqlEvaluationError
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql import series
from cratepy.functions.promql.labels import EMPTY
from cratepy.functions.promql.matchers import announce_pattern
from cratepy.functions.promql.series import Context, Vector
from cratepy.limits import MIB
from cratepy.types import lazy_compute as pc

#: The values of a label that label_replace or label_join makes, over all series.
PROMQL_LABEL_BYTES_MAX: Final = 256 * MIB
#: Matches the start of a capturing group, or a part of a pattern in which a parenthesis starts none.
_TOKEN: Final = re.compile(
    r"\\Q.*?(?:\\E|\Z)|\\.|\[\^?\]?(?:\[:\^?[a-z]+:\]|\\.|[^\]\\])*(?:\]|\\?\Z)"
    r"|(?P<group>\(\?P?<(?P<name>\w+)>|\((?!\?))",
    re.DOTALL | re.ASCII,
)
REFERENCE: Final = re.compile(r"\$(\$|\w+|\{\w+\})")
_NUMBER: Final = re.compile(r"0|[1-9][0-9]{0,8}")


def replace(vector: Vector, context: Context, *, target: str, replacement: str, source: str, pattern: str) -> Vector:
    """Set a label of the series whose source label matches. Raises PromqlEvaluationError."""
    announce_pattern(pattern, vector.labels.column(source))
    named, names = name_groups(pattern)
    # The added value makes Arrow compile the pattern even if there are no series.
    values = pa.concat_arrays([vector.labels.column(source), pa.repeat(EMPTY, 1)])
    try:
        groups = pc.extract_regex(values, named).slice(0, vector.labels.count)
    except pa.ArrowInvalid as error:
        raise PromqlEvaluationError(f"invalid regular expression in label_replace(): {pattern}") from error
    if not target:
        raise PromqlEvaluationError("invalid destination label name in label_replace(): ")
    pieces: list[pa.Array | pa.Scalar] = [pa.repeat(EMPTY, len(groups))]
    for position, text in enumerate(REFERENCE.split(replacement)):
        if position % 2 == 0 or text == "$":
            pieces.append(pa.scalar(text, pa.string()))
        else:
            pieces.append(_read_group(groups, names, text.strip("{}")))
    replaced = pc.if_else(groups.is_valid(), _concatenate(pieces, "", context), vector.labels.column(target))
    return _set_label(vector, target, replaced)


def join(vector: Vector, context: Context, *, target: str, separator: str, sources: Sequence[str]) -> Vector:
    """Set a label to the values of other labels with a separator between them. Raises PromqlEvaluationError."""
    if not all(sources):
        raise PromqlEvaluationError("invalid source label name in label_join(): ")
    if not target:
        raise PromqlEvaluationError("invalid destination label name in label_join(): ")
    columns = [vector.labels.column(source) for source in sources] or [pa.repeat(EMPTY, vector.labels.count)]
    return _set_label(vector, target, _concatenate(columns, separator, context))


def name_groups(pattern: str) -> tuple[str, list[str | None]]:
    """Return an anchored pattern in which group n is called ``gn``, and the names that the groups had."""
    names: list[str | None] = [None]

    def rename(token: re.Match[str]) -> str:
        if token[0] == r"\C":
            return r"\8"  # RE2 has this escape for one byte. Go refuses it, as both refuse the one returned.
        if not token["group"]:
            return token[0]
        names.append(token["name"])
        return f"(?P<g{len(names) - 1}>"

    return f"(?P<g0>^(?s:{_TOKEN.sub(rename, pattern)})$)", names


def _read_group(groups: pa.StructArray, names: Sequence[str | None], reference: str) -> pa.Array | pa.Scalar:
    """Return what the group with a number or a name has matched, which is nothing if there is no such group."""
    if _NUMBER.fullmatch(reference):
        return groups.field(int(reference)) if int(reference) < len(names) else EMPTY
    found = EMPTY
    for number in reversed([number for number, name in enumerate(names) if name == reference]):
        found = pc.if_else(pc.equal(groups.field(number), EMPTY), found, groups.field(number))
    return found


def _concatenate(pieces: Sequence[pa.Array | pa.Scalar], separator: str, context: Context) -> pa.Array:
    """Join pieces, of which the first is an array, once their memory is granted. Nested calls can multiply a label."""
    count = len(pieces[0])
    sizes = (piece.nbytes if isinstance(piece, pa.Array) else count * piece.as_buffer().size for piece in pieces)
    size = sum(sizes) + count * len(pieces) * len(separator.encode())
    if size > PROMQL_LABEL_BYTES_MAX:
        raise PromqlEvaluationError(
            f"The values of a label would take {size} bytes, and the limit is {PROMQL_LABEL_BYTES_MAX}"
        )
    context.reserve(size)
    return pc.binary_join_element_wise(*pieces, pa.scalar(separator, pa.string()))


def _set_label(vector: Vector, name: str, values: pa.Array) -> Vector:
    return series.merge_duplicates(series.relabel(vector, label_sets.with_column(vector.labels, name, values)))
