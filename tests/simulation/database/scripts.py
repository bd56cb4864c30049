"""Writes a history as a script, with the setup and then one step on each line, and reads such a script."""

from __future__ import annotations

import ast
import dataclasses
from collections.abc import Iterable
from typing import Any, Final

from tests.simulation.database.generator import Setup
from tests.simulation.database.steps.registry import KINDS
from tests.simulation.database.steps.step import Step

_CLASSES: Final = {kind.__name__: kind for kind in (Setup, *KINDS)}


def format_script(setup: Setup, steps: Iterable[Step]) -> str:
    return "".join(f"{_format_value(line)}\n" for line in (setup, *steps))


def parse_script(text: str) -> tuple[Setup, list[Step]]:
    """Return the setup and the steps of a script. Lines that start with ``#`` are comments."""
    setup, *steps = (_evaluate(line.value) for line in ast.parse(text).body if isinstance(line, ast.Expr))
    return setup, steps


def _format_value(value: Any) -> str:
    """Return a value as Python. A step's required fields have no names, and those with their default are left out."""
    if not dataclasses.is_dataclass(value):
        return repr(value)
    arguments = [
        ("" if field.default is dataclasses.MISSING else f"{field.name}=") + _format_value(given)
        for field in dataclasses.fields(value)
        if (given := getattr(value, field.name)) != field.default or type(given) is not type(field.default)
    ]
    return f"{type(value).__name__}({', '.join(arguments)})"


def _evaluate(node: ast.expr) -> Any:
    match node:
        case ast.Call(func=ast.Name(id=name), args=arguments, keywords=keywords):
            return _CLASSES[name](*map(_evaluate, arguments), **{one.arg: _evaluate(one.value) for one in keywords})
    return ast.literal_eval(node)
