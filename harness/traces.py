"""Builds the attributes of OTLP, and runs a real Jaeger for the tests and the benchmark of traces."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def to_any_value(value: Any) -> dict[str, Any]:
    """Return the fields of the AnyValue for a value of Python."""
    match value:
        case None:
            return {}
        case list():
            return {"array_value": {"values": [to_any_value(one) for one in value]}}
        case dict():
            return {"kvlist_value": {"values": to_pairs(value)}}
    kinds = {str: "string", bool: "bool", int: "int", float: "double", bytes: "bytes"}
    return {f"{kinds[type(value)]}_value": value}


def to_pairs(attributes: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the fields of the KeyValue for each attribute."""
    return [{"key": key, "value": to_any_value(value)} for key, value in attributes.items()]
