"""Defines the values of templates.

Go's string, int, float64, bool and nil are Python's own types. A map is a dict, and the result of a query is a list.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from cratepy import limits


class Failure(Exception):
    """A template cannot be parsed or expanded. It becomes a CrateError before it leaves the package."""


class Arguments(dict[str, Any]):
    """The map that ``args`` returns. A missing key has no value, whereas a missing label is the empty string."""


@dataclass(frozen=True, slots=True)
class Struct:
    """An alert or a sample of a query. Asking for a field that it lacks is an error."""

    fields: Mapping[str, Any]


_TYPE_NAMES: Final[Mapping[type, str]] = {
    str: "string",
    int: "int",
    float: "float64",
    bool: "bool",
    dict: "map[string]string",
    Arguments: "map[string]interface {}",
    list: "template.queryResult",
    Struct: "struct",
}


def name_type(kind: type) -> str:
    """Return Go's name for a type."""
    return _TYPE_NAMES.get(kind, "nil")


def read_field(value: Any, name: str) -> Any:
    """Return a field of a struct or an entry of a map."""
    if isinstance(value, dict):
        return value.get(name, None if isinstance(value, Arguments) else "")
    if isinstance(value, Struct) and name in value.fields:
        return value.fields[name]
    raise Failure(f"can't evaluate field {name} in type {name_type(type(value))}")


def check_length(length: int) -> None:
    """Raise Failure if a template may not make a string of this length."""
    if length > limits.ALERT_TEMPLATE_CHARS_MAX:
        raise Failure(f"the result is longer than {limits.ALERT_TEMPLATE_CHARS_MAX} characters")
