"""Warns about numbers that become implausible times, because they count another unit than a cast expects.

A cast reads an integer as milliseconds since 1970, and a fraction as seconds. So 1700000000, which was meant as
seconds in November 2023, becomes 20 January 1970. The warning can then suggest ``time_unit = 's'``.
"""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.model.catalog.inferred_types import types_by_keys
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DATETIME_KINDS, DataType
from cratepy.types.epoch_units import guess_unit
from cratepy.types.temporal import MILLIS

_JANUARY_END_MS: Final = 31 * MILLIS.per_day
#: The year 11476. The end of 9999 is a common placeholder, and the microseconds of 1980 are beyond this.
_FAR_MS: Final = 3 * 10**14
#: In the year 2001, seconds since 1970 reached this number, and milliseconds a thousand times as much.
_RECENT_SECONDS: Final = 10**9
#: Strings of these many digits are read as dates, such as 20240131.
DATE_LENGTHS: Final = (8, 14)


def describe_implausible_times(name: str, values: list[Any] | pa.Array, *, suggests_options: bool) -> str | None:
    """Return a warning if the raw values of a time column have numbers that are unlikely to be what a cast reads.

    It warns if one lies far beyond the year 9999, if all except zeros lie in January 1970, or if some look like recent
    seconds and no other lies between them and the year 2001.
    """
    # The least and the greatest number of each kind, with the milliseconds that they are read as.
    # Numbers on either side of the end of January count as different kinds.
    extremes = [
        (extreme * (MILLIS.per_second if unit == "seconds" else 1), extreme, unit)
        for numbers, unit in _collect_numbers(values)
        for part in (numbers < _JANUARY_END_MS, numbers >= _JANUARY_END_MS)
        if len(kept := numbers[part & (numbers != 0) & np.isfinite(numbers)])
        for extreme in (kept.min().item(), kept.max().item())
    ]
    before_2001 = [millis for millis, _, _ in extremes if millis < _RECENT_SECONDS * MILLIS.per_second]
    if extremes and max(extremes)[0] >= _FAR_MS:
        (_, number, unit), fault = max(extremes), "beyond the year 9999"
    elif extremes and min(extremes)[0] > 0 and max(extremes)[0] < _JANUARY_END_MS:
        (_, number, unit), fault = min(extremes), "all in January 1970"
    elif before_2001 and min(before_2001) >= _RECENT_SECONDS and max(before_2001) < _JANUARY_END_MS:
        (_, number, unit), fault = min(extremes), "some in January 1970"
    else:
        return None
    warning = f"the times of column {name} are numbers like {number}, read as {unit} since 1970: {fault}"
    if not suggests_options or (likely := guess_unit(number)) is None:
        return warning
    return f"{warning}; say time_field = '{name}', time_unit = '{likely}' if that is their unit"


def describe_implausible_keys(name: str, kind: DataType, values: list[Any]) -> str | None:
    """Return such a warning for the first key of an object column that has a time type and implausible numbers."""
    for keys, part in types_by_keys(kind):
        if part.kind not in DATETIME_KINDS:
            continue
        found = values
        for key in keys:
            found = [parent.get(key) for parent in found if type(parent) is dict]
        path = name + "".join(f"['{key}']" for key in keys)
        if warning := describe_implausible_times(path, found, suggests_options=False):
            return warning
    return None


def _collect_numbers(values: list[Any] | pa.Array) -> list[tuple[np.ndarray, str]]:
    """Return the integers and the fractions among the values, each with the unit in which a cast reads them."""
    if isinstance(values, list):
        kinds = set(map(type, values))
        found: list[tuple[np.ndarray, str]] = []
        if str in kinds:
            strings = [value for value in values if type(value) is str and value.isdigit()]
            found += _collect_numbers(pa.array(strings, pa.string()))
        if int in kinds:
            integers = [value for value in values if type(value) is int and abs(value) < 2**63]
            found.append((np.array(integers, np.int64), "milliseconds"))
        if float in kinds:
            found.append((np.array([value for value in values if type(value) is float]), "seconds"))
        return found
    if pa.types.is_string(values.type):
        digits = values.filter(pc.ascii_is_decimal(values))
        lengths = pc.binary_length(digits).to_numpy()
        digits = digits.filter(~np.isin(lengths, DATE_LENGTHS) & (lengths < 20))
        return [(digits.cast(pa.uint64()).to_numpy(), "milliseconds")]
    if pa.types.is_integer(values.type) or pa.types.is_floating(values.type):
        return [(values.drop_null().to_numpy(), "milliseconds" if pa.types.is_integer(values.type) else "seconds")]
    return []
