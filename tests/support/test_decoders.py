"""Checks that threads can use a type for the first time at once, and that no module bypasses
``cratepy.support.decoders``.
"""

from __future__ import annotations

import ast
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

import cratepy

#: msgspec asks the annotation of ``slow`` for its origin while the struct's table is half filled. The annotation then
#: lets a second thread use the struct, and waits until that has finished or has been held back for a while.
TWO_FIRST_USES: Final = """
import sys, threading, msgspec
from cratepy.support.decoders import make_converter, make_json_decoder, make_msgpack_decoder

class Pausing(type):
    def __getattr__(cls, name):
        if name == "__origin__" and second.ident is None:
            second.start()
            second.join(0.2)
        raise AttributeError(name)

def use():
    numbers.append(eval(sys.argv[1]).number)

value, numbers, second = {"number": 7}, [], threading.Thread(target=use)
Row = msgspec.defstruct("Row", [("slow", Pausing("Slow", (), {}), None), ("number", int, 0)])
use()
second.join()
assert numbers == [7, 7]
"""


@pytest.mark.parametrize(
    "use",
    [
        "make_converter(list[Row])([value])[0]",
        "make_json_decoder(Row).decode(msgspec.json.encode(value))",
        "make_msgpack_decoder(Row | None).decode(msgspec.msgpack.encode(value))",
    ],
)
def test_a_second_thread_waits_for_the_first_use_of_a_type(use: str) -> None:
    """With msgspec's own functions in place of ours, the process ends with a segmentation fault every time."""
    subprocess.run([sys.executable, "-c", TWO_FIRST_USES, use], cwd=Path(cratepy.__file__).parents[1], check=True)


def test_only_one_module_passes_types_to_msgspec() -> None:
    package = Path(cratepy.__file__).parent
    sources = {path.relative_to(package).as_posix(): path.read_text() for path in package.rglob("*.py")}
    found = {name: lines for name, text in sources.items() if "msgspec" in text and (lines := find_typed_uses(text))}
    assert list(found) == ["support/decoders.py"], found


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ("msgspec.convert(value, Row)", True),
        ("partial(msgspec.convert, type=Row)", True),
        ("msgspec.json.Decoder(Row)", True),
        ("msgspec.msgpack.Decoder(type=Row)", True),
        ("msgspec.json.decode(text, type=Row)", True),
        ("partial(msgspec.msgpack.decode, type=Row)", True),
        ("from msgspec.json import Decoder", True),
        ("from msgspec import json", True),
        ("import msgspec as other", True),
        ("msgspec.json.decode(text)", False),
        ("msgspec.json.Decoder(float_hook=Decimal)", False),
        ("from msgspec.structs import replace", False),
    ],
)
def test_each_way_of_passing_a_type_is_found(source: str, is_found: bool) -> None:
    assert bool(find_typed_uses(source)) == is_found


def find_typed_uses(source: str) -> list[int]:
    """Return the numbers of the lines that pass a type to msgspec, or import it under a name that would hide that."""
    return [node.lineno for node in ast.walk(ast.parse(source)) if _is_typed_use(node)]


def _is_typed_use(node: ast.AST) -> bool:
    match node:
        case ast.Attribute(value=ast.Name("msgspec"), attr="convert"):
            return True
        case ast.Import(names):
            return any(name.name.startswith("msgspec") and name.asname for name in names)
        case ast.ImportFrom(str(module), names) if module.startswith("msgspec"):
            return any(name.name in ("convert", "decode", "Decoder", "json", "msgpack") for name in names)
        case ast.Call(function, arguments, keywords):
            names = [ast.unparse(one) for one in (function, *arguments[:1]) if isinstance(one, ast.Attribute)]
            decoding = [name for name in names if name.startswith("msgspec.") and name.endswith(("decode", "Decoder"))]
            if any(keyword.arg == "type" for keyword in keywords):
                return bool(decoding)
            return bool(decoding and arguments) and ast.unparse(function).endswith("Decoder")
    return False
