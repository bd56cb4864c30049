"""Draws texts, JSON and terms in which it is hard to tell where words begin and end."""

from __future__ import annotations

import json
import random
from typing import Any, Final

_WORDS: Final = (
    *("error", "ERROR", "errors", "nerror", "user", "null", "true", "e", "m", "31", "5", "0", "502", "1000", "u00e9"),
    *(
        "disk",
        "di\u017f\u212a",
        "D\u0130SK",
        "d\u0131sk",
        "café",
        "CAFÉ",
        "cafe\u0301",
        "ошибка",
        "ОШИБКА",
        "错误",
        "エラー",
    ),
    *("abcdefgh", "abcdefghi", "abcdefgh1stuvwxyz", "abcdefgh2stuvwxyz", "x" * 70),
)
_GAPS: Final = (
    " ",
    " ",
    " ",
    "",
    *'\n\t"\\_.-:/*{,\u00a0\u2014\x15\x1b\U0001f600',
    "\x1b[31m",
    "\x1b[0m:",
    '":"',
    "\\W",
)
_BARE_VALUES: Final = ("5", "-0", "502", "-31", "5.0", "0.50", "1e3", "5E-07", "1" + "0" * 19, "true", "false", "null")


def draw_text(chance: random.Random, words_max: int = 4) -> str:
    words = [chance.choice((chance.choice(_WORDS), f"W{chance.randrange(2000)}")) for _ in range(words_max)]
    pieces = [piece for word in words[: chance.randint(1, words_max)] for piece in (chance.choice(_GAPS), word)]
    return "".join(pieces[chance.random() < 0.7 :])


def draw_json(chance: random.Random, depth: int = 0) -> str:
    """Return an object in any notation, or at a greater depth any value. A key has values of all types."""
    kind = chance.randrange(8 if depth < 3 else 6) if depth else 7
    if kind < 4:
        return json.dumps(draw_text(chance), ensure_ascii=chance.random() < 0.3)
    if kind < 6:
        return chance.choice(_BARE_VALUES)
    if kind == 6:
        return "[" + ",".join(draw_json(chance, depth + 1) for _ in range(chance.randrange(3))) + "]"
    keys = chance.sample(("user", "count", "ratio", "ok", "tags", "in", "error", "a\\\\"), chance.randrange(4))
    colon = chance.choice([":"] * 9 + [" : "])
    return "{" + ",".join(f'"{key}"{colon}{draw_json(chance, depth + 1)}' for key in keys) + "}"


def draw_term(chance: random.Random, values: Any) -> tuple[str, bool]:
    """Return a term and whether it has wildcards. Most are all or a part of a scalar within some values."""
    while values and isinstance(values, list | tuple | dict):
        values = chance.choice(list(values.values() if isinstance(values, dict) else values))
    text = str(values) if values and chance.random() < 0.7 else chance.choice(_WORDS)
    first, end = sorted(chance.choices(range(len(text) + 1), k=2))
    wild = (f"{text[:first]}*{text[end:]}", f"*{text[first:]}", f"{text[:end]}*")
    term = chance.choice((text, text.swapcase(), text[first:end], chance.choice(text.split()), chance.choice(wild)))
    return term, chance.random() < 0.8
