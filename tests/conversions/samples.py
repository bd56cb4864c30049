"""The edge values and the random values that are sent to each type of column."""

from __future__ import annotations

import datetime
import math
import uuid
from collections.abc import Callable
from random import Random
from typing import Any, NamedTuple

from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DATE,
    DOUBLE,
    INTEGER,
    TEXT,
    TIMESTAMP_MICROS,
    DataType,
    array_of,
    numeric,
)


class Values(NamedTuple):
    """SQL values of the type ``source``."""

    source: DataType
    edges: list[Any]
    draw: Callable[[Random], Any]


def _integer(chance: Random) -> int:
    return chance.randrange(-(limit := 2 ** chance.choice((6, 7, 7, 7, 15, 31, 52, 63))), limit)


def _double(chance: Random) -> float:
    return round(chance.uniform(-1, 1), chance.choice((1, 3, 17))) * 10 ** chance.choice((0, 1, 2, 2, 2, 6, 12, 30))


def _micros(chance: Random) -> int:
    return chance.randrange(-(2**51), 2**52) // (step := chance.choice((1, 1000, 10**6))) * step


def _time(chance: Random) -> str:
    moment = datetime.datetime(1970, 1, 1) + datetime.timedelta(microseconds=_micros(chance))
    return moment.isoformat(chance.choice("T ")) + chance.choice(("", "", "Z", "+02:00", "-0930"))


def _word(chance: Random) -> str:
    return "".join(chance.choices("abc XYZ019,.'\"{}é漢", k=chance.randint(1, 4)))


def _texts(edges: str, draw: Callable[[Random], Any]) -> Values:
    return Values(TEXT, edges.split("|"), lambda chance: str(draw(chance)))


INTEGER_TEXTS = _texts(
    f"-0|+5| 7 |007|128|-32769|{2**31}|{2**63 - 1}|{2**63}|{-(2**63)}|0x1F|0xFFFFFFFF|0xFFFFFFFFFFFFFFFF|1_000|1.0|1.5"
    "|1e3|\u0663|1 234|--1|true",
    _integer,
)
FLOAT_TEXTS = _texts(
    "-0|.5|5.|+1.5| 2 |1.10|1e39|-1e39|1e400|1e-400|3.4028235e38|NaN|-nan|nan(1)|Infinity|-inf|+Inf|infinit|0x10"
    "|1_0.5|1d|1,234.5|9007199254740993|0.125|7.038531e-26",
    _double,
)
TIME_TEXTS = _texts(
    "2024-01-02|2024-1-2|2024-01-02T10|2024-01-02 10:00Z|2024-02-30|2024-01-01 24:00:00|2024-01-01 23:59:60"
    "|1969-12-31 23:59:59.9995|2024-01-02T03:04:05.1234565|2024-01-02 03:04:05+02|2024-01-02T03:04:05+18:01"
    "|2024-01-02 03:04:05 UTC|0000-01-01|10000-01-01|01-02-24|1700000000000|-5|0x10|2024/01/31|20240131|epoch",
    _time,
)
INTEGERS = Values(BIGINT, [0, 2, -1, 128, 2**31, 2**53 + 1, 2**63 - 1, -(2**63)], _integer)
DOUBLES = Values(DOUBLE, [-0.0, 0.5, -1.5, 2.0, 0.125, 127.9, 1e-50, 2.0**63, 1e39, math.inf, math.nan], _double)
DECIMALS = Values(
    numeric(20, 3), ["0.005", "-1.500", "99999999999999999.999"], lambda chance: f"{chance.uniform(1, 120):.3f}"
)
BOOLEANS = Values(BOOLEAN, [True, False], lambda chance: chance.random() < 0.5)
TIMESTAMPS = Values(TIMESTAMP_MICROS, [0, -1, 1_704_067_200_000_000, 1_704_067_200_000_550], _micros)
DATES = Values(DATE, [0, -86_400_000], lambda chance: chance.randrange(-20_000, 40_000) * 86_400_000)
WORDS = _texts(" |abcd|abc  |ab|NULL|\\N|5|true", _word)
INTEGER_LISTS = Values(
    array_of(BIGINT), [[1, None], [2**31], [181, 0]], lambda chance: [chance.randrange(90), chance.randrange(90)]
)
DOUBLE_LISTS = Values(
    array_of(DOUBLE), [[1.5, None], [1e39, 0.0], [0.5], [181.0, 0.0]], lambda chance: [chance.random(), chance.random()]
)
DOCUMENTS = _texts('{}| {"b": 1, "a": [2.50]} |{"a"|[1]|5|x', lambda chance: f'{{"a": {_integer(chance)}}}')

_INTEGERS = (INTEGER_TEXTS, INTEGERS, DOUBLES, DECIMALS)
_FLOATS = (FLOAT_TEXTS, INTEGERS, DOUBLES, DECIMALS)
_TIMES = (TIME_TEXTS, INTEGERS, DOUBLES, TIMESTAMPS, DATES)

#: The values for each declared type.
DECLARED: dict[str, tuple[Values, ...]] = {
    "boolean": (_texts("TRUE|t| on |ye|0|2|maybe", BOOLEANS.draw), BOOLEANS, INTEGERS, DOUBLES),
    "byte": _INTEGERS,
    "smallint": (INTEGER_TEXTS, INTEGERS),
    "integer": (*_INTEGERS, BOOLEANS),
    "bigint": (*_INTEGERS, TIMESTAMPS, DATES),
    "real": _FLOATS,
    "double precision": (*_FLOATS, TIMESTAMPS),
    "numeric(10, 2)": _FLOATS,
    "text": (WORDS, INTEGERS, DOUBLES, DECIMALS, BOOLEANS, TIMESTAMPS, DATES),
    "varchar(3)": (WORDS, INTEGERS),
    "char(3)": (WORDS,),
    "timestamp": _TIMES,
    "timestamptz": (TIME_TEXTS, TIMESTAMPS),
    "timestamp(4)": (TIME_TEXTS, TIMESTAMPS),
    "timestamptz(6)": _TIMES,
    "date": (*_TIMES, Values(INTEGER, [19_000], lambda chance: chance.randrange(1, 40_000))),
    "time": (_texts("24:00|25:00|1:02 PM| 10:00:00.1234567 |10", lambda chance: _time(chance)[11:19]),),
    "interval": (_texts("36 hours|P1Y2M|1-2|1.5 days|1 fortnight|5", lambda chance: f"{chance.randrange(10**9)} us"),),
    "uuid": (
        _texts(
            f"{'A' * 32}|{{{uuid.UUID(int=5)}}}| {uuid.UUID(int=6)} |urn:uuid:{uuid.UUID(int=7)}|{'a' * 31}|{'g' * 32}",
            lambda chance: uuid.UUID(int=chance.getrandbits(128)),
        ),
    ),
    "ip": (_texts("::ffff:1.2.3.4| ::1 |1.2.3|01.2.3.4", lambda chance: f"10.0.0.{chance.randrange(260)}"), INTEGERS),
    "bytea": (_texts("\\x4A|\\x4|a\\\\b|\\101|\\9", lambda chance: "\\x" + chance.randbytes(3).hex()),),
    "tsvector": (_texts("b:2,1A a|'it''s'|a:0|'a", lambda chance: f"w{chance.randrange(9)}:{chance.randrange(9)}"),),
    "tsquery": (_texts("a & !b:*|a b|(a", lambda chance: f"a <{chance.randrange(9)}> b"),),
    "regconfig": (_texts("English|pg_catalog.simple|klingon", lambda chance: chance.choice(["german", "french"])),),
    "bit(4)": (_texts("B'0101'|01|01010|0102", lambda chance: f"{chance.randrange(16):04b}"),),
    "json": (DOCUMENTS,),
    "jsonb": (DOCUMENTS,),
    "object(ignored)": (DOCUMENTS,),
    "geo_point": (
        _texts("POINT (1 2)|[1, 2]|(181,0)|1", lambda chance: f"({chance.random()},{chance.random()})"),
        INTEGER_LISTS,
        DOUBLE_LISTS,
    ),
    "geo_shape": (_texts("POINT (1)|x", lambda chance: f"POINT ({chance.randrange(90)} 2)"),),
    "float_vector(2)": (INTEGER_LISTS, DOUBLE_LISTS),
    "array(integer)": (INTEGER_LISTS, DOUBLE_LISTS),
    "array(real)": (DOUBLE_LISTS,),
    "mood": (_texts("SAD|x", lambda chance: chance.choice(("sad", "glad"))),),
    "pair": (_texts("(1,)|(x,y)|(1,2,3)", lambda chance: f"({chance.randrange(99)},b)"),),
    "int4range": (_texts("empty|[2,1)|(1,2]", lambda chance: f"[1,{chance.randrange(2, 99)})"),),
}
USER_TYPES = ("CREATE TYPE mood AS ENUM ('sad', 'glad')", "CREATE TYPE pair AS (a INT, b TEXT)")

_SMALL_INTEGERS = INTEGERS._replace(edges=[0, -1, 2**31], draw=lambda chance: chance.randrange(-(2**53), 2**53))
_WHOLE_DOUBLES = Values(DOUBLE, [2.0, -0.0], lambda chance: float(chance.randrange(1000)))

_INFERRED_INTEGER_TEXTS = _texts(f"+5|007| 7 |0x1F|1_000|{2**63}|x", _SMALL_INTEGERS.draw)
_INFERRED_FLOAT_TEXTS = _texts("1.10|007.5|1e400|9007199254740993|NaN|x", lambda chance: chance.random() + 1)
_INFERRED_BOOLEAN_TEXTS = _texts("TRUE|t|1|x", lambda chance: chance.choice(("true", "false")))

#: For each inferred type, the literal that it is inferred from, and its values. None of them widens the type.
INFERRED: dict[str, tuple[str, tuple[Values, ...]]] = {
    "inferred bigint": ("1", (_INFERRED_INTEGER_TEXTS, _SMALL_INTEGERS, _WHOLE_DOUBLES, BOOLEANS)),
    "inferred double precision": ("1.5", (_INFERRED_FLOAT_TEXTS, INTEGERS, DOUBLES)),
    "inferred text": ("'a'", (WORDS, INTEGERS, DOUBLES, BOOLEANS, TIMESTAMPS, DATES)),
    "inferred boolean": ("true", (_INFERRED_BOOLEAN_TEXTS, BOOLEANS, INTEGERS)),
    "inferred array": ("[1]", (INTEGER_LISTS,)),
}
