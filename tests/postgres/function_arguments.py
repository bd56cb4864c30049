"""Generates the arguments with which functions are compared with PostgreSQL, as SQL that both servers read."""

import json
import random

TEXTS = (
    "", " ", "a", "b", "ab", ",", "a,b,,c", " abc ", "Hello World", "banana", "aaa", "A1 b22", "it's", 'a"b', "a\\b",
    "a\nb", "%", "_", "äÖü", "e\u0301", "語😀", "ﬁ²", "0", "-12.5",
)  # fmt: skip
PATTERNS = (
    "", "a", "an", ",", "^", "$", "^a", "a$", ".", "a*", "a+?", "(a)(n)?", "[a-c]+", "[^a]", r"\s+", r"\s*", r"\d+",
    r"(\w)(\d+)", r"\y", r"\mW", "[[:upper:]]", "a(?=n)", "(?<=a)n", r"(a)\1", "(?i)H", "a{2}", "語", "(", "*", "b|,",
)  # fmt: skip
FLAGS = ("", "i", "g", "gi", "n", "c", "x", "q", "z")
_SMALL = (0, 1, 1, 1, 2, 2, 3, 5, 8, -1, -2, 40)
_FRACTIONS = (
    "0",
    "1",
    "-1",
    "0.5",
    "-0.5",
    "2.5",
    "0.1",
    "3",
    "10",
    "-7.25",
    "30",
    "45",
    "90",
    "180",
    "-270",
    "1234.5678",
)
_DATES = ("2024-02-29", "2023-12-31", "1970-01-01", "1969-07-20", "2000-01-01", "2021-01-03", "1900-03-01")
_TIMES = ("00:00:00", "23:59:59.999", "12:30:45.5", "01:02:03")
_KEYS = ("a", "b", "0", "1", "-1", "ä", "")
#: The values of each type, apart from those that are built at random.
_VALUES = {
    "bool": ("true", "false"),
    "int2": (*_SMALL, 2**15 - 1, -(2**15)),
    "int4": (*_SMALL, *_SMALL, 97, 8364, 2**31 - 1, -(2**31)),
    "int8": (*_SMALL, 2**40, 2**63 - 1, -(2**63)),
    "float4": (*_FRACTIONS, "1e30", "NaN", "Infinity"),
    "float8": (*_FRACTIONS, "1e-300", "1e300", "-1e18", "NaN", "Infinity", "-Infinity"),
    "numeric": (*_FRACTIONS, "1.500", "0.000001", "123456789012345678901234567890.123"),
    "text": TEXTS,
    "bytea": ("", "\\x00", "a", "ab", "abcab", "\\xff00c3", "\\xc3a4", "\\x5c27"),
    "bit": ("0", "1", "101", "010", "110011001"),
    "date": _DATES,
    "time": _TIMES,
    "timestamp": tuple(f"{date} {time}" for date in _DATES for time in _TIMES),
    "timestamptz": tuple(f"{date} {time}+02" for date in _DATES for time in _TIMES),
    "interval": ("0", "1 day", "-90 minutes", "1 year 2 months", "35 days 25:00:01.5", "1 month -1 day", "15 minutes"),
    "uuid": ("00000000-0000-0000-0000-000000000000", "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"),
    "int4range": ("empty", "[1,5)", "[5,8]", "(,3)", "[2,)", "[3,4)"),
}
_ARRAY_ELEMENTS = {"int4": (1, 2, 3, -1), "text": _KEYS, "float8": ("0", "0.25", "1")}
TYPES = frozenset({*_VALUES, "json", "jsonb", *(f"_{name}" for name in _ARRAY_ELEMENTS)})

_JSON_PATHS = (
    "$", "$.a", "$.*", "$[*]", "$[0]", "$[last]", "$[0 to 1]", "$[1, 0]", "$.a.b", "$.**", "$.**{1}", "$.a[*].b",
    '$."ä"',
    "strict $.a", "strict $[*]", "strict $[2]", "strict $.**.a", "$ ? (@ > 1)", '$.* ? (@ == "a" || @ == null)',
    "$[*] ? (@.a >= $a)", "$.* ? (exists (@.a))", "$ ? (!(@ == true))", "$.* ? ((@ > 0) is unknown)", "$.a == 1",
    "$[*] < 2 && $[*] != 0", "strict $.* > 0", '$.** ? (@ starts with "a")', '$.** ? (@ like_regex "^A" flag "i")',
    "$.type()", "$.size()", "strict $.size()", "$[*].double()", "$.*.floor()", "$[*].ceiling()", "$.a.abs()",
    "$.keyvalue().key", "$.keyvalue().value", "-$[*]", "$.a + 1", "$[0] * 2 - $a", "7 % $[0]", "$.a / 4", "$[$a]",
    "exists($.b)", "null", "$.", "@", "$[",
)  # fmt: skip
_ENCODINGS = ("UTF8", "utf-8", "LATIN1", "WIN1252", "LATIN9", "EUC_JP", "SQL_ASCII", "none")
_UNITS = (
    "year",
    "quarter",
    "month",
    "week",
    "day",
    "hour",
    "minute",
    "second",
    "decade",
    "century",
    "milliseconds",
    "x",
)
_ZONES = ("UTC", "Europe/Berlin", "America/New_York", "Asia/Kolkata", "Nowhere")
_NUMBER_TEMPLATES = (
    "999", "9999.99", "0000", "9,999.9", "9G999D99", "S999", "999S", "999MI", "999PR", "L999D9", "FM999.00", "99V9",
    "SG999", "999th", "",
)  # fmt: skip
_TIME_TEMPLATES = ("YYYY-MM-DD", "HH24:MI:SS.MS", "DD Mon YYYY", "FMDay, FMDDth", "IYYY-IW", "YYYY-MM-DD HH24:MI")
_TIME_TEXTS = ("2024-02-29", "2023-02-29", "03 Feb 2022", "2021-12-31 23:59", "")
#: The values of the arguments that have a syntax or a narrow range, by their functions and 0-based positions.
_SPECIAL = {
    "regexp_count regexp_instr regexp_like regexp_match regexp_matches regexp_replace regexp_substr": {1: PATTERNS},
    "regexp_split_to_array regexp_split_to_table substring ~ ~* !~ !~*": {1: PATTERNS},
    "regexp_like regexp_match regexp_matches regexp_split_to_array regexp_split_to_table": {2: FLAGS},
    "regexp_replace": {2: ("", "X", r"<\1>", r"\&\&", "$1", "\\\\", r"\2"), 3: FLAGS, 5: FLAGS},
    "regexp_count": {3: FLAGS},
    "regexp_substr": {4: FLAGS},
    "regexp_instr": {4: (0, 0, 1, 1, 2), 5: FLAGS},
    "~~ ~~* !~~ !~~*": {1: ("", "%", "a%", "_", "%A%", "a\\%", "__", "%ö%")},
    "format": {0: ("", "a", "%s", "%I", "%L", "%s %s", "%2$s", "%5s|", "%-5s|", "%%", "%", "%*s")},
    "encode decode": {1: ("hex", "base64", "escape", "HEX", "x")},
    "decode": {0: ("", "61ff", "61 ff", "YWI=", "YW\nI=", "a\\001", "a\\", "6", "ä")},
    "convert convert_from convert_to": {1: _ENCODINGS, 2: _ENCODINGS},
    "normalize is_normalized": {1: ("NFC", "NFD", "NFKC", "nfkd", "x")},
    "unistr": {0: ("a", r"\0061b", r"\+01F600", r"\u00e4\\", r"\U0001F600", r"\D83D\DE00", r"\D83D", r"\0000", "\\")},
    "parse_ident": {0: ("a", "A.b", '"A b".c', "a.", "a b", "ä.Ö", '""', "1a", "a()")},
    "repeat lpad rpad": {1: _SMALL},
    "factorial": {0: (*_SMALL, 300, 40_000)},
    "generate_series": {0: _SMALL, 1: _SMALL, 2: _SMALL},
    "percentile_cont percentile_disc": {0: ("0", "0.25", "0.5", "1", "2")},
    "date_trunc date_part extract": {0: _UNITS, 2: _ZONES},
    "date_part extract": {0: (*_UNITS, "epoch", "dow", "doy", "isodow", "isoyear")},
    "timezone": {0: _ZONES},
    "make_date make_timestamp make_timestamptz": {0: (1, 1970, 2024), 6: _ZONES},
    "to_date to_timestamp": {0: _TIME_TEXTS, 1: _TIME_TEMPLATES},
    "to_number": {
        0: ("12", "-12", "1,234.56", "12-", "<12>", "$12.5", " 7", "+3", "0.5", "12345678", "1st", "", "a"),
        1: _NUMBER_TEMPLATES,
    },
    "jsonb_set_lax": {4: ("use_json_null", "delete_key", "return_target", "raise_exception", "x")},
    "-> ->> ? - jsonb_exists json_extract_path json_extract_path_text": {1: _KEYS},
    "jsonb_extract_path jsonb_extract_path_text": {1: _KEYS},
}


def quote(value: object) -> str:
    return "'" + str(value).replace("'", "''") + "'"


def generate_argument(chance: random.Random, name: str, types: tuple[str, ...], position: int) -> str:
    """Return the SQL of one argument of a call. ``types`` are the names of all parameter types in ``pg_type``."""
    kind = types[position]
    if kind == "jsonpath":
        return quote(chance.choice(_JSON_PATHS))
    written = f"{kind[1:]}[]" if kind.startswith("_") else kind
    if chance.random() < 0.06:
        return f"NULL::{written}"
    if kind.startswith("_"):
        items = chance.choices((*map(quote, _ARRAY_ELEMENTS[kind[1:]]), "NULL"), k=chance.choice((0, 1, 1, 2, 2, 4)))
        return f"ARRAY[{', '.join(f'{item}::{kind[1:]}' for item in items)}]::{written}"
    if kind in ("json", "jsonb"):
        document = {"a": 1} if "path" in name and position == 2 else _generate_document(chance, depth=2)
        return f"{quote(json.dumps(document, ensure_ascii=False, separators=(',', ':')))}::{kind}"
    value = chance.choice(_find_values(name, types, position))
    return f"B{quote(value)}" if kind == "bit" else f"{quote(value)}::{kind}"


def _find_values(name: str, types: tuple[str, ...], position: int) -> tuple[object, ...]:
    kind = types[position]
    if name == "to_char" and position == 1:
        return _TIME_TEMPLATES if types[0].startswith(("time", "interval")) else _NUMBER_TEMPLATES
    if name == "generate_series" and kind.startswith("timestamp"):
        return _VALUES[kind][: len(_TIMES)]
    for names, by_position in reversed(_SPECIAL.items()):
        values = by_position.get(position) if name in names.split() else None
        is_text = values is not None and isinstance(values[0], str)
        if values and (kind in ("text", "name") or name.startswith("percentile") if is_text else kind[:3] in "int num"):
            return values if kind != "interval" else _VALUES[kind]
    return _VALUES[kind]


def _generate_document(chance: random.Random, depth: int) -> object:
    size, shape = chance.randrange(4), chance.random() if depth else 1
    if shape < 0.2 * depth:
        return {key: _generate_document(chance, depth - 1) for key in chance.sample(("a", "b", "ä"), size)}
    if shape < 0.42 * depth:
        return [_generate_document(chance, depth - 1) for _ in range(size)]
    return chance.choice((None, True, False, 0, 1, 2, -2.5, 10**20, "a", "ab", "1", 'ä"\n'))
