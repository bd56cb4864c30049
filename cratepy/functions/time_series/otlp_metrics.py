"""Gives OpenTelemetry's metrics the names, labels and buckets that they have in Prometheus.

The rules are those of "Prometheus and OpenMetrics Compatibility" in OpenTelemetry's specification, as Prometheus 3
applies them by default (the strategy ``UnderscoreEscapingWithSuffixes``). ``sql.promql.otlp_sources`` calls the
internal functions that are declared here.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from itertools import accumulate
from typing import Any, Final

import numpy as np
import orjson
import pyarrow as pa

from cratepy.functions.kernel_utils import null_mask, to_numbers
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc

#: The attributes of a resource that become the labels ``job`` and ``instance``.
SERVICE, NAMESPACE, INSTANCE = _IDENTIFYING = ("service.name", "service.namespace", "service.instance.id")
#: The characters of a word in a metric's name. All others separate words.
WORD_CHARACTERS: Final = "a-zA-Z0-9:"
#: The words that a name gets, or that move, at its end.
TOTAL, RATIO = "total", "ratio"

_WORD: Final = re.compile(f"[{WORD_CHARACTERS}]+")
_NOT_IN_LABELS: Final = re.compile("[^a-zA-Z0-9]")
_UNITS: Final = {
    "ns": "nanoseconds", "us": "microseconds", "ms": "milliseconds", "s": "seconds",
    "min": "minutes", "h": "hours", "d": "days",
    "By": "bytes", "KBy": "kilobytes", "MBy": "megabytes", "GBy": "gigabytes", "TBy": "terabytes",
    "KiBy": "kibibytes", "MiBy": "mebibytes", "GiBy": "gibibytes", "TiBy": "tibibytes",
    "m": "meters", "g": "grams", "A": "amperes", "V": "volts", "W": "watts", "J": "joules",
    "Cel": "celsius", "Hz": "hertz", "%": "percent", "1": "",
}  # fmt: skip
_PER_UNITS: Final = {"s": "second", "m": "minute", "h": "hour", "d": "day", "w": "week", "mo": "month", "y": "year"}


def name_metric(metric: str | None, kind: str | None, unit: str | None, is_monotonic: bool | None) -> str:
    """Return the name of a metric, without the endings that the series of a histogram or a summary add."""
    words = split_words(metric or "")
    words += [part for part in name_unit(unit) if part not in words]
    if last := TOTAL if kind == "sum" and is_monotonic else RATIO if kind == "gauge" and unit == "1" else "":
        words = [*(word for word in words if word != last), last]
    name = "_".join(words)
    return f"_{name}" if name[:1].isdigit() else name


def split_words(name: str) -> list[str]:
    """Return the words of a metric's name."""
    return _WORD.findall(name)


def name_unit(unit: str | None) -> list[str]:
    """Return the parts that a unit adds to a name, such as ``bytes`` and ``per_second`` for ``By/s``."""
    main, _, per = (part.strip() for part in (unit or "").partition("/"))
    main, per = (
        "" if "{" in text or "}" in text else "_".join(split_words(names.get(text, text)))
        for text, names in ((main, _UNITS), (per, _PER_UNITS))
    )
    return [part for part in (main, per and f"per_{per}") if part]


def name_label(key: str) -> str:
    """Return the name of the label for the key of an attribute."""
    name = _NOT_IN_LABELS.sub("_", key)
    if name[:1].isdigit():
        return f"key_{name}"
    return f"key{name}" if name.startswith("_") and not name.startswith("__") else name


def label_point(attributes: Mapping[str, Any] | None, resource: Mapping[str, Any] | None) -> dict[str, str]:
    """Return the labels of a data point, other than its name. The values of keys with one name are joined."""
    labels: dict[str, str] = {}
    for key, value in sorted((attributes or {}).items()):
        name, text = name_label(key), print_attribute(value)
        labels[name] = f"{labels[name]};{text}" if name in labels else text
    resource = resource or {}
    if SERVICE in resource:
        labels["job"] = "/".join(print_attribute(resource[key]) for key in (NAMESPACE, SERVICE) if key in resource)
    if INSTANCE in resource:
        labels["instance"] = print_attribute(resource[INSTANCE])
    return {name: text for name, text in labels.items() if text and name not in ("", "__name__")}


def print_attribute(value: Any) -> str:
    """Return the text of an attribute's value. A whole number has no fraction, whatever the type of its column is."""
    if value is None or isinstance(value, str):
        return value or ""
    if isinstance(value, float):
        return print_bound(value)
    return orjson.dumps(value, default=str, option=orjson.OPT_SORT_KEYS).decode()


def print_bound(value: float) -> str:
    """Return a number as the labels ``le`` and ``quantile`` have it: with the fewest digits, and no exponent."""
    if not math.isfinite(value):
        return "NaN" if math.isnan(value) else "+Inf" if value > 0 else "-Inf"
    return format(Decimal(repr(value).removesuffix(".0")), "f")


def _print_labels(attributes: Any, resource: Any, name: str | None = None, bound: float | None = None) -> str:
    """Return the labels of a series as JSON, with a further one for a bucket's bound or a quantile."""
    further = {} if name is None or bound is None else {name: print_bound(bound)}
    return orjson.dumps(label_point(attributes, resource) | further).decode()


def _print_target(resource: Mapping[str, Any]) -> str | None:
    """Return the labels of a resource's ``target_info`` as JSON. Without any label, a series matches no selector."""
    if _name_target(resource) is None:
        return None
    return _print_labels({key: value for key, value in resource.items() if key not in _IDENTIFYING}, resource)


def _name_target(resource: Mapping[str, Any]) -> str | None:
    """Return ``target_info``, or None if the resource has nothing to tell or nothing by which it can be joined."""
    is_identified = SERVICE in resource or INSTANCE in resource
    return "target_info" if is_identified and any(key not in _IDENTIFYING for key in resource) else None


def _add_up(counts: Sequence[int | None]) -> list[float]:
    """Return the running totals of the counts of buckets."""
    return [float(total) for total in accumulate(count or 0 for count in counts)]


def _add_up_rows(lists: pa.Array) -> pa.Array | None:
    counts = to_numbers(lists.flatten())
    if np.abs(counts.astype(np.float64)).sum() >= 2**62:
        return None
    offsets, totals = _list_offsets(lists), np.concatenate(([0], counts.cumsum()))
    running = totals[1:] - np.repeat(totals[offsets[:-1]], np.diff(offsets))
    return _build_lists(offsets, running.astype(np.float64), null_mask(lists))


def _number_buckets(offset: int, counts: Sequence[int | None]) -> list[int]:
    """Return Prometheus' indexes for the buckets of an exponential histogram, which are one more than OTLP's."""
    return list(range(offset + 1, offset + 1 + len(counts)))


def _number_buckets_of_rows(firsts: pa.Array, lists: pa.Array) -> pa.Array:
    offsets = _list_offsets(lists)
    indexes = np.arange(offsets[-1]) + np.repeat(
        to_numbers(firsts).astype(np.int64) + 1 - offsets[:-1], np.diff(offsets)
    )
    return _build_lists(offsets, indexes, null_mask(firsts, lists))


def _list_offsets(lists: pa.Array) -> np.ndarray:
    return np.concatenate(([0], to_numbers(pc.list_value_length(lists)).cumsum()))


def _build_lists(offsets: np.ndarray, values: np.ndarray, nulls: np.ndarray | None) -> pa.Array:
    mask = None if nulls is None else pa.array(nulls)
    return pa.ListArray.from_arrays(pa.array(offsets, pa.int32()), pa.array(values), mask=mask)


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="_otlp_name", signatures=signatures("text,text,text,boolean -> text"), row=name_metric, takes_null=True
    ),
    Declaration(
        name="_otlp_labels",
        signatures=signatures("object,object -> text", "object,object,text,double precision -> text"),
        row=_print_labels,
        takes_null=True,
    ),
    Declaration(name="_otlp_target_name", signatures=signatures("object -> text"), row=_name_target),
    Declaration(name="_otlp_target_labels", signatures=signatures("object -> text"), row=_print_target),
    Declaration(
        name="_otlp_running_totals",
        signatures=signatures("bigint[] -> double precision[]"),
        row=_add_up,
        arrow=lambda _arguments, _result: _add_up_rows,
    ),
    Declaration(
        name="_otlp_bucket_indexes",
        signatures=signatures("integer,bigint[] -> bigint[]"),
        row=_number_buckets,
        arrow=lambda _arguments, _result: _number_buckets_of_rows,
    ),
)
