"""Gives OpenTelemetry's metrics the names and labels that they have in Prometheus.

The monotonic sum ``http.sent`` with the unit ``By`` becomes ``http_sent_bytes_total`` (``name_metric``), and the
attribute ``http.method`` becomes the label ``http_method`` (``label_point``).

The rules are those of "Prometheus and OpenMetrics Compatibility" in OpenTelemetry's specification, as Prometheus 3
applies them by default (the strategy ``UnderscoreEscapingWithSuffixes``).
"""

from __future__ import annotations

import functools
import math
import re
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final

import orjson

from cratepy import limits
from cratepy.functions.promql.matchers import list_accepted
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher

TARGET_INFO: Final = "target_info"

#: The attributes of a resource that become the labels ``job`` and ``instance``.
SERVICE, NAMESPACE, _INSTANCE = _IDENTIFYING = ("service.name", "service.namespace", "service.instance.id")
#: Stands for all attributes in the list of the promoted ones.
_ALL: Final = "*"
#: The words that a name gets, or that move, at its end.
_TOTAL, _RATIO = "total", "ratio"

#: A word of a metric's name. All other characters separate words.
_WORD: Final = re.compile("[a-zA-Z0-9:]+")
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
    words = _WORD.findall(metric or "")
    words += [part for part in name_unit(unit) if part not in words]
    if last := _TOTAL if kind == "sum" and is_monotonic else _RATIO if kind == "gauge" and unit == "1" else "":
        words = [*(word for word in words if word != last), last]
    name = "_".join(words)
    return f"_{name}" if name[:1].isdigit() else name


def list_series_names(metric: str | None, *described: str | None) -> list[str]:
    """Return the names that the series of a metric may have.

    A metric of OTLP is described by its kind, its unit, and whether it is monotonic as text. Others keep their names.
    """
    if not described:
        return [metric or ""]
    kind, unit, is_monotonic = described
    name = name_metric(metric, kind, unit, is_monotonic in ("t", "true"))
    endings = {"histogram": ("_bucket", "_sum", "_count"), "summary": ("", "_sum", "_count")}.get(kind or "", ("",))
    return [TARGET_INFO, *(name + ending for ending in endings)]


def make_metric_test(matchers: Sequence[LabelMatcher]) -> Callable[[str], bool]:
    """Return a function that is False for a metric of OTLP if none of its series can have a name that matches.

    Whatever its unit and kind are, the words of a metric begin the names of its series.
    """
    lists = (list_accepted(matcher) for matcher in matchers if matcher.name == NAME_LABEL)
    if (names := next((names for names in lists if names is not None), None)) is None:
        return lambda _metric: True
    wanted = list(map(_join_fixed_words, names))

    def test(metric: str) -> bool:
        beginning = _join_fixed_words(metric)
        return any(name.startswith(beginning) for name in wanted)

    return test


def _join_fixed_words(name: str) -> str:
    return "".join(f"{word}_" for word in _WORD.findall(name) if word not in (_TOTAL, _RATIO))


def name_unit(unit: str | None) -> list[str]:
    """Return the parts that a unit adds to a name, such as ``bytes`` and ``per_second`` for ``By/s``."""
    main, _, per = (part.strip() for part in (unit or "").partition("/"))
    main, per = (
        "" if "{" in text or "}" in text else "_".join(_WORD.findall(names.get(text, text)))
        for text, names in ((main, _UNITS), (per, _PER_UNITS))
    )
    return [part for part in (main, per and f"per_{per}") if part]


def name_label(key: str) -> str:
    """Return the name of the label for the key of an attribute."""
    name = _NOT_IN_LABELS.sub("_", key)
    if name[:1].isdigit():
        return f"key_{name}"
    return f"key{name}" if name.startswith("_") and not name.startswith("__") else name


@functools.lru_cache(limits.DIRECTORY_LABELS_MAX)
def list_labels_of(key: str) -> tuple[str, ...]:
    """Return the names of the labels that may depend on the key of a point's or a resource's attribute."""
    identifying = {SERVICE: ("job",), NAMESPACE: ("job",), _INSTANCE: ("instance",)}
    return name_label(key), *identifying.get(key, ())


def label_point(
    attributes: Mapping[str, Any] | None, resource: Mapping[str, Any] | None, promoted: Sequence[str] = ()
) -> dict[str, str]:
    """Return the labels of a data point, other than its name. The values of keys with one name are joined.

    The ``promoted`` attributes of the resource are labels too, unless the point has one of the same name.
    """
    labels: dict[str, str] = {}
    for key, value in sorted((attributes or {}).items()):
        name, text = name_label(key), print_attribute(value)
        labels[name] = f"{labels[name]};{text}" if name in labels else text
    resource = resource or {}
    for key in sorted(resource if _ALL in promoted else resource.keys() & promoted):
        if not labels.get(name := name_label(key)):
            labels[name] = print_attribute(resource[key])
    if SERVICE in resource:
        labels["job"] = "/".join(print_attribute(resource[key]) for key in (NAMESPACE, SERVICE) if key in resource)
    if _INSTANCE in resource:
        labels["instance"] = print_attribute(resource[_INSTANCE])
    return {name: text for name, text in labels.items() if text and name not in ("", NAME_LABEL)}


def label_target(resource: Mapping[str, Any]) -> dict[str, str]:
    """Return the labels of ``target_info``, or none unless the resource has identifying and other attributes."""
    others = {key: value for key, value in resource.items() if key not in _IDENTIFYING}
    if not others or not (SERVICE in resource or _INSTANCE in resource):
        return {}
    return {**label_point(others, resource), NAME_LABEL: TARGET_INFO}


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
