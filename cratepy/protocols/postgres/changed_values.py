"""Finds values of PostgreSQL that a column accepts but does not keep exactly, so that a copy can warn of them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from cratepy.types.data_types import DataType, TypeKind, innermost

CUT_DIGITS: Final = "digits beyond milliseconds were cut off. Declare it with a precision of 6 to keep them"
MOVED_BOUNDS: Final = "the first index of an array became 1. Declare it as text to keep the bounds"
_CUT_RANGE: Final = "digits beyond milliseconds were cut off a range. Declare it as text to keep them"
_UNMAPPED: Final = "an address like ::ffff:10.0.0.1 became one of IPv4. Declare it as text to keep it"
_MICROSECONDS: Final = re.compile(rb":\d\d\.\d{3}0{0,5}[1-9]")
_ARRAY_BOUNDS: Final = re.compile(rb"\0\[(?!1:)-?\d+:")
_MAPPED_ADDRESS: Final = re.compile(rb"::ffff:\d+\.")


def describe_changed_texts(cells: Iterable[bytes | None], declared: DataType) -> str | None:
    """Say what the declared type changes in values of PostgreSQL's text format, or return None if it keeps them."""
    risks = list(_list_risks(declared))
    if not risks:
        return None
    joined = b"\0" + b"\0".join(filter(None, cells))
    return next((change for pattern, change in risks if pattern.search(joined)), None)


def _list_risks(declared: DataType) -> Iterator[tuple[re.Pattern[bytes], str]]:
    inner = innermost(declared)
    if declared.element is not None:
        yield _ARRAY_BOUNDS, MOVED_BOUNDS
    if inner.is_timestamp and not inner.has_micros:
        yield _MICROSECONDS, CUT_DIGITS
    elif inner.kind == TypeKind.RANGE:
        yield _MICROSECONDS, _CUT_RANGE
    elif inner.kind == TypeKind.IP:
        yield _MAPPED_ADDRESS, _UNMAPPED
