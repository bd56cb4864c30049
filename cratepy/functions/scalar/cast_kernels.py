"""Adapts the array casts of the type registry to the engine, for the pairs of types where its own cast differs."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pyarrow as pa

from cratepy.functions.kernel_utils import PartialResult, as_large_string, to_mask
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.registry import definition_of


def find_cast_kernel(source: DataType, target: DataType, *, is_implicit: bool = False) -> Callable[[Any], Any] | None:
    """Return the kernel that casts an array from ``source`` to ``target``, or None if there is none."""
    if source.kind == target.kind == TypeKind.TEXT and target.length is not None and not is_implicit:
        return lambda texts: pc.utf8_slice_codeunits(as_large_string(texts), 0, target.length)
    if (cast := definition_of(target).find_array_cast(source, target)) is None:
        return None

    def kernel(array: pa.Array) -> Any:
        values = cast(array)
        if values.null_count == array.null_count:
            return values
        return PartialResult(values, to_mask(pc.and_not(array.is_valid(), values.is_valid())))

    return kernel


def cast_name(source: DataType, target: DataType) -> str:
    """Return the name that EXPLAIN shows for a cast."""
    return f"{source.name}::{target.name}"
