"""Declares ``series_placement``, whose values :mod:`cratepy.model.cluster.series_placement` defines."""

from __future__ import annotations

from typing import Final

import pyarrow as pa

from cratepy.functions.kernel_utils import as_large_string, constant_value_of, null_mask, to_numbers
from cratepy.functions.signatures import Declaration, signatures
from cratepy.model.cluster.series_placement import SERIES_PLACEMENT, place_all_series, place_series


def _place_arrays(series_ids: pa.Array, targets: pa.Array, patterns: pa.Array) -> pa.Array | None:
    if (constant := constant_value_of(patterns)) is None:
        return None
    places = place_all_series(to_numbers(series_ids), as_large_string(targets), constant)
    return pa.array(places, mask=null_mask(series_ids))


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name=SERIES_PLACEMENT,
        signatures=signatures("bigint,text,text -> integer", protocol_level=18),
        row=place_series,
        arrow=lambda _arguments, _result: _place_arrays,
        takes_null=True,
    ),
)
