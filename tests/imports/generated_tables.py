"""Generates tables with random columns, keys and rows, as SQL for CrateDB or for PostgreSQL."""

import json
import uuid

ROWS = 40


def _text(random):
    return "".join(random.choices(" a'\"\\\n,{}é😀0", k=random.randrange(6)))


def _quote(value):
    return "'" + str(value).replace("'", "''") + "'"


def _double(random):
    return random.choice(
        ["NaN", "-Infinity", "-0.0", *(random.uniform(-1, 1) * 10.0**n for n in (-300, 0, 8, 22, 300))]
    )


def _document(random, depth=2):
    values = [None, True, _text(random), random.getrandbits(63), random.random(), 12345678.0, [], [1, "a"]]
    return {
        key: _document(random, depth - 1) if depth and key == "c" else random.choice(values)
        for key in random.sample("abcd", random.randrange(4))
    }


def _time(random, digits):
    return f"{random.randint(1000, 9999)}-03-{random.randint(10, 31)} 23:59:59.{random.randrange(10**digits):0{digits}}"


#: Each type has a function for the text of a value.
_SHARED = {
    "boolean": lambda random: random.choice(["true", "false"]),
    "smallint": lambda random: random.randint(-32768, 32767),
    "bigint": lambda random: random.randint(1 - 2**63, 2**63 - 2),
    "real": lambda random: round(random.uniform(-100, 100), 2),
    "double precision": _double,
    "numeric(38, 10)": lambda random: f"{random.randint(-(10**27), 10**27)}.{random.randrange(10**10)}",
    "text": _text,
    "character(6)": _text,
    "uuid": lambda random: uuid.UUID(int=random.getrandbits(128)),
}
_CRATEDB = _SHARED | {
    "timestamptz": lambda random: _time(random, 3),
    "ip": lambda random: f"10.0.0.{random.randrange(256)}",
    "bit(5)": lambda random: f"{random.randrange(32):05b}",
    "geo_point": lambda random: f"POINT ({random.uniform(-180, 180)} {random.uniform(-90, 90)})",
    "geo_shape": lambda random: f"LINESTRING (0 0, {random.random()} 1)",
    "float_vector(2)": lambda random: [random.random(), random.random()],
    "object(ignored)": lambda random: json.dumps(_document(random)),
}
_POSTGRES = _SHARED | {
    "timestamptz": lambda random: _time(random, 6),
    "date": lambda random: _time(random, 1)[:10],
    "bytea": lambda random: "\\x" + random.randbytes(3).hex(),
    "interval": lambda random: f"{random.randint(-99, 99)} days {random.randrange(10**9)} microseconds",
    "jsonb": lambda random: json.dumps(_document(random)),
}


def _choose_type(random, *, is_cratedb, depth=2):
    """Return a type, and a function that returns SQL for one of its values."""
    types = _CRATEDB if is_cratedb else _POSTGRES
    if is_cratedb and depth and random.random() < 0.25:
        keys = {key: _choose_type(random, is_cratedb=True, depth=depth - 1) for key in "xyz"}
        declared = ", ".join(f"{key} {kind}" for key, (kind, _) in keys.items())
        return (
            f"object({random.choice(['dynamic', 'strict'])}) AS ({declared})",
            lambda: "{" + ", ".join(f"{key} = {keys[key][1]()}" for key in random.sample("xyz", 2)) + "}",
        )
    kind = random.choice(list(types))

    def make_value():
        return f"CAST({'NULL' if random.random() < 0.2 else _quote(types[kind](random))} AS {kind})"

    if "vector" not in kind and "object" not in kind and random.random() < 0.3:
        return (
            f"{kind}[]",
            lambda: f"CAST(ARRAY[{', '.join(make_value() for _ in range(random.randrange(3)))}] AS {kind}[])",
        )
    return kind, make_value


def generate_table(random, name, *, is_cratedb, has_key):
    """Return the statements that create and fill a table. One without a key has rows that are equal."""
    columns = {
        f'"Value {number}"': _choose_type(random, is_cratedb=is_cratedb) for number in range(random.randint(4, 9))
    }
    parts = ["id integer NOT NULL", "part integer NOT NULL"]
    for column, (kind, make_value) in columns.items():
        parts.append(
            f"{column} {kind}" + (f" DEFAULT {make_value()}" if kind in _SHARED and random.random() < 0.5 else "")
        )
    if random.random() < 0.5:
        parts.append("root double precision GENERATED ALWAYS AS (sqrt(id)) STORED")
    if has_key:
        parts.append("PRIMARY KEY (id, part)")
    layout = f"CLUSTERED INTO {random.randint(1, 2)} SHARDS {random.choice(['', 'PARTITIONED BY (part)'])}"
    rows = [f"({number}, {number % 2}, {', '.join(make() for _, make in columns.values())})" for number in range(ROWS)]
    rows = rows if has_key else random.choices(rows[: ROWS // 3], k=ROWS)
    return [
        f"CREATE TABLE {name} ({', '.join(parts)}) {layout if is_cratedb else ''}",
        *(f"INSERT INTO {name} (id, part, {', '.join(columns)}) VALUES {row}" for row in rows),
    ]
