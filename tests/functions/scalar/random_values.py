"""Generates strings, documents and arrays for the tests of kernels. The pools are small, so values often meet."""

from __future__ import annotations

import json
import random
from typing import Any

from cratepy.types.canonical_strings import parse_jsonb
from cratepy.types.data_types import JSON, JSONB, TEXT, DataType, TypeKind
from tests.functions.edge_values import values_of

KEYS = ["a", "a", "b", "b", "aa", "a!", "0", "-1", "é", "", 'q"', "\\", "x,{", ": ", "\n"]
_NUMBERS = ["0", "1", "1", "1.0", "1.50", "-2", "10", "0.1", "-0.0", "1e2", "0.00000001", str(2**63), str(2**63 + 1)]
_ODD_NUMBERS = ["-0", "-0e0", "1e500", "2e500", "1e-500"]
_ODD_JSON = ["", " ", "{", "1 2", "[1,]", '{"a": 1, "b": tru}', '{"a": 1, "b": 1e99999999999999999999}', '"\\ud800"']
_PIECES = [*"aabbAB  ,,-1_'\"\\\n\0éÉßİΣǆⓐ😀", "ab", "12", "select", "\\x", "YQ==", "true"]


def make_json(chance: random.Random, depth: int = 3) -> str:
    """Return JSON with any white space and escapes, and with repeated keys."""
    space, count = chance.choice(["", "", " ", "\n "]), chance.randrange(5)

    def make_string() -> str:
        return json.dumps(chance.choice(KEYS), ensure_ascii=chance.random() < 0.5)

    match chance.choice("oooaasnw" if depth else "ssnnw"):
        case "o":
            members = (f"{make_string()}{space}:{make_json(chance, depth - 1)}" for _ in range(count))
            return f"{space}{{{','.join(members)}{space}}}"
        case "a":
            return f"[{space}{','.join(make_json(chance, depth - 1) for _ in range(count))}]{space}"
        case "s":
            return make_string()
        case "n":
            return chance.choice(_ODD_NUMBERS if chance.random() < 0.02 else _NUMBERS)
    return chance.choice(["null", "null", "true", "false"])


def make_value(chance: random.Random, data_type: DataType) -> Any:
    if chance.random() < 0.06:
        return None
    if data_type.element is not None:
        return [make_value(chance, data_type.element) for _ in range(chance.randrange(4))]
    if data_type == JSON and chance.random() < 0.04:
        return chance.choice(_ODD_JSON)
    if data_type in (JSON, JSONB):
        text = make_json(chance, chance.randint(1, 3)) if chance.random() > 0.01 else '{"a":' * 200 + "1" + "}" * 200
        return text if data_type == JSON else parse_jsonb(text)
    if data_type.kind == TypeKind.OBJECT:
        return {
            key: json.loads(make_json(chance, chance.randrange(2))) for key in chance.sample(KEYS, chance.randrange(4))
        }
    if data_type == TEXT:
        return chance.choice(KEYS) if chance.random() < 0.4 else "".join(chance.choices(_PIECES, k=chance.randrange(7)))
    if data_type.kind == TypeKind.BYTEA:
        return "\\x" + (make_value(chance, TEXT) or "").encode().hex()
    if data_type.is_integer and chance.random() < 0.9:
        return chance.randint(-2, 6)
    return chance.choice(values_of(data_type))
