"""Lists the overloads of PostgreSQL's functions and operators that cratepy has by name, and compares their calls."""

import datetime
import math
import random
import re
from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal

import psycopg

from cratepy.functions import registry
from cratepy.sql.analyze.expression.json_calls import JSON_CALLS
from tests.postgres.function_arguments import TYPES, generate_argument

#: The functions that the analyzer rewrites are in no registry.
NAMES = frozenset({*registry.function_names(), *JSON_CALLS, "date_part", "extract"})
#: The functions that read the catalog or the session, whose results belong to one server.
OF_SERVER = re.compile(r"pg_(?!size_pretty)|has_|to_reg|current_|obj_desc|shobj_desc")
_FUNCTIONS = """
SELECT proname::text, CASE WHEN proretset THEN 's' WHEN aggkind = 'o' THEN 'o' ELSE prokind::text END,
       proargtypes::oid[], pronargdefaults, provariadic
FROM pg_proc LEFT JOIN pg_aggregate ON aggfnoid = pg_proc.oid
WHERE pronamespace = 'pg_catalog'::regnamespace AND provolatile <> 'v' AND aggkind IS DISTINCT FROM 'h'
  AND (pronargs > 0 OR provolatile = 'i')
UNION ALL
SELECT oprname::text, 'x', array_remove(ARRAY[oprleft, oprright], 0::oid), 0, 0 FROM pg_operator
"""
#: The types that stand in for a polymorphic type, in two variants.
_STAND_INS = {
    **dict.fromkeys(("any", "anyelement", "anycompatible", "anynonarray"), ("int4", "text")),
    **dict.fromkeys(("anyarray", "anycompatiblearray"), ("_int4", "_text")),
    "anyrange": ("int4range", "int4range"),
}


@dataclass(frozen=True, order=True)
class Overload:
    """A function or an operator with the types of its arguments.

    ``kind`` is ``f`` for a scalar function, ``s`` for a set-returning one, ``a`` for an aggregate, ``o`` for one with
    WITHIN GROUP, ``w`` for a window function and ``x`` for an operator.
    """

    name: str
    kind: str
    types: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.name}({','.join(self.types)})"


@dataclass(frozen=True)
class Failure:
    sqlstate: str
    message: str


def list_overloads(postgres: psycopg.Connection) -> list[Overload]:
    """Return all operators, and the functions of ``NAMES``, for the types of which there are generated values."""
    type_names = dict(postgres.execute("SELECT oid, typname::text FROM pg_type").fetchall())
    found = set()
    for name, kind, oids, defaults, variadic in postgres.execute(_FUNCTIONS).fetchall():
        declared = [type_names[oid] for oid in oids]
        if variadic:
            declared[-1:] = [type_names[variadic]] * 2
        if name.startswith("convert"):
            declared = ["text" if one == "name" else one for one in declared]
        for variant in (0, 1) if kind == "x" or (name in NAMES and not OF_SERVER.match(name)) else ():
            if variant and "anyrange" in declared:
                continue
            types = tuple(_STAND_INS[one][variant] if one in _STAND_INS else one for one in declared)
            if TYPES.issuperset(types) or (types[1:2] == ("jsonpath",) and TYPES.issuperset(types[2:])):
                found |= {Overload(name, kind, types[: len(types) - omitted]) for omitted in range(defaults + 1)}
    return sorted(found)


def generate_queries(overload: Overload, chance: random.Random) -> Iterator[str]:
    """Yield queries that call the overload, without end."""
    name, types = overload.name, overload.types

    def generate_row() -> list[str]:
        return [generate_argument(chance, name, types, position) for position in range(len(types))]

    while True:
        first = generate_row()
        listed = ", ".join(first)
        if overload.kind == "x":
            yield f"SELECT {' '.join([*(f'({one})' for one in first[:-1]), name, f'({first[-1]})'])}"
        elif overload.kind == "s":
            yield f"SELECT * FROM {name}({listed})"
        elif name == "extract":
            yield f"SELECT extract({first[0].partition('::')[0].replace('NULL', 'day')} FROM {first[1]})"
        elif name == "position":
            yield f"SELECT position({first[1]} IN {first[0]})"
        elif overload.kind == "f":
            yield f"SELECT pg_catalog.{name}({listed})"
        else:
            rows = [first, *(generate_row() for _ in range(chance.randrange(5)))]
            yield _format_aggregate(overload, rows, chance)


def _format_aggregate(overload: Overload, rows: list[list[str]], chance: random.Random) -> str:
    """Return a query that calls an aggregate or a window function for these rows of arguments."""
    name, columns = overload.name, [f"c{position}" for position in range(len(overload.types))]
    values = ", ".join(f"({', '.join([str(number), *row])})" for number, row in enumerate(rows))
    source = f"(VALUES {values}) AS t ({', '.join(['n', *columns])})"
    # Separators, offsets and fractions are the same for all rows.
    constant = {"string_agg": 1, "lag": 1, "lead": 1, "nth_value": 1, "ntile": 0}.get(name, len(columns))
    arguments = ", ".join([*columns[:constant], *rows[0][constant:]]) or "*" * (name == "count")
    if overload.kind == "o":
        return f"SELECT {name}({', '.join(rows[0][:-1])}) WITHIN GROUP (ORDER BY {columns[-1]}) FROM {source}"
    if overload.kind == "w" or chance.random() < 0.2:
        return f"SELECT {name}({arguments}) OVER (ORDER BY n) FROM {source} ORDER BY n"
    order = " ORDER BY n" if name.endswith("_agg") else ""
    return f"SELECT {name}({arguments}{order}) FROM {source} WHERE n >= {chance.choice((0, 0, 0, 1))}"


def run_query(session: psycopg.Connection, query: str) -> object:
    """Return the rows of a query, or a Failure."""
    try:
        return session.execute(query).fetchall()
    except psycopg.Error as error:
        return Failure(error.sqlstate or "unreadable", str(error).partition("\n")[0])


def is_same(ours: object, theirs: object) -> bool:
    """Return True if both servers have failed, or have the same values. Rounded numbers only have to be close."""
    match ours, theirs:
        case Failure(), Failure():
            return not ours.sqlstate.startswith("XX")
        case (list() | tuple(), list() | tuple()):
            return len(ours) == len(theirs) and all(map(is_same, ours, theirs))
        case dict(), dict():
            return ours.keys() == theirs.keys() and all(is_same(ours[key], theirs[key]) for key in ours)
        case (bool(), _) | (_, bool()):
            return ours is theirs
        case (int() | float() | Decimal(), int() | float() | Decimal()):
            if ours == theirs or (ours != ours and theirs != theirs):
                return True
            is_rounded = float in (type(ours), type(theirs)) or abs(ours) > 10**19 or ours % 1 != 0
            return is_rounded and math.isclose(ours, theirs, rel_tol=1e-12, abs_tol=1e-13)
        case datetime.date(), datetime.date():
            return ours.isoformat() == theirs.isoformat()
    return ours == theirs
