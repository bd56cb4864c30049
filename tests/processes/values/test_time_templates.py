"""``to_char``, ``to_timestamp`` and ``to_date`` agree with PostgreSQL for generated templates and values.

Both the row functions and the kernels are compared.
"""

import contextlib
import random

import psycopg
import pytest

from cratepy.errors import CrateError
from cratepy.functions.evaluate import row_function
from cratepy.functions.kernel_utils import PartialResult
from cratepy.functions.registry import declaration_of
from cratepy.functions.scalar.numbers.number_templates import is_number_template
from cratepy.functions.scalar.time.templates import _NOT_OF_INTERVALS, _SPELLINGS
from cratepy.types import intervals
from cratepy.types.arrow import arrow_type, from_arrow, to_arrow
from cratepy.types.data_types import BIGINT, DATE, DOUBLE, INTERVAL, REAL, TEXT, TIMESTAMPTZ_MICROS, numeric
from tests import effort
from tests.fuzz.servers import postgres_dsn

ROUNDS = effort.choose(short=1, long=20)
ZONES = ("UTC", "Europe/Berlin", "America/St_Johns", "Asia/Kathmandu")
SEPARATORS = ("-", " ", ":", "/", ".", ", ", '"T"', "")


@pytest.fixture(scope="module")
def postgres():
    with postgres_dsn() as dsn:
        if dsn is None:
            pytest.skip("needs Debian's postgresql")
        with psycopg.connect(dsn, autocommit=True) as connection:
            connection.execute("SET lc_numeric = 'C'; SET lc_monetary = 'C'")
            yield connection


def ask(postgres, expression, *arguments):
    """Return PostgreSQL's value, or "error"."""
    try:
        return postgres.execute(f"SELECT {expression}", arguments).fetchone()[0]
    except psycopg.DataError, psycopg.ProgrammingError, psycopg.NotSupportedError:
        return "error"


def compute(name, types, result, values, *constants):
    """Return the row function's result or "error" for each value, and check that the kernel's results are the same."""
    found = ["error"] * len(values)
    for index, value in enumerate(values):
        with contextlib.suppress(CrateError):
            found[index] = row_function(name, types, result)(value, *constants)
    if set(found) - {"error"}:
        arrays = [to_arrow([*values, None], types[0]), *(to_arrow([c] * (len(values) + 1), TEXT) for c in constants)]
        batch = declaration_of(name).arrow(types, result)(*arrays)
        if batch is not None:
            array, is_left = (batch.values, batch.needs_fallback) if isinstance(batch, PartialResult) else (batch, ())
            fast = from_arrow(array.cast(arrow_type(result)), result)
            assert fast[-1] is None
            merged = [found[row] if len(is_left) and is_left[row] else fast[row] for row in range(len(values))]
            assert merged == found, (constants, values)
    return found


def random_micros(chance):
    return chance.choice(
        (chance.randrange(-7 * 10**16, 3 * 10**17), chance.randrange(2 * 10**15), 1_704_067_200 * 10**6)
    )


def random_template(chance, words):
    def modified(word):
        return chance.choice(("", "", "", "FM", "TM")) + word + chance.choice(("", "", "", "th", "TH"))

    return "".join(modified(word) + chance.choice(SEPARATORS[:-1]) for word in words)


AS_MOMENT = "('epoch'::timestamptz + (m / 1000000 || ' s ' || m %% 1000000 || ' us')::interval)"


def test_timestamps_are_written_as_in_postgres(postgres):
    chance = random.Random(effort.seed(1))
    for _ in range(60 * ROUNDS):
        template, zone = random_template(chance, chance.sample(_SPELLINGS, 8)), chance.choice(ZONES)
        values = [random_micros(chance) for _ in range(10)]
        postgres.execute(f"SET TIME ZONE '{zone}'")
        wanted = ask(postgres, f"array_agg(to_char({AS_MOMENT}, %s)) FROM unnest(%s::int8[]) m", template, values)
        types = (TIMESTAMPTZ_MICROS, TEXT, TEXT)
        assert compute("_to_char_in_zone", types, TEXT, values, template, zone) == wanted, (template, zone, values)


def test_intervals_are_written_as_in_postgres(postgres):
    chance = random.Random(effort.seed(2))
    words = [word for word in _SPELLINGS if word.upper() not in (*_NOT_OF_INTERVALS, "Q")]
    for _ in range(60 * ROUNDS):
        template, sign = " ".join(chance.sample(words, 6)), chance.choice((1, -1))
        fields = [sign * chance.randrange(1, end) for end in (40, 50, 10**12)]
        if sign < 0 and any(word in template.upper() for word in ("MS", "US", "FF")):
            continue  # PostgreSQL counts the sign of a fraction as one of its digits.
        if sign < 0 and -fields[2] // 3_600_000_000 % 12 == 0:
            continue  # PostgreSQL writes the hour 12 of a negative interval as 012.
        wanted = ask(postgres, "to_char(%s::interval, %s)", "{} mons {} days {} us".format(*fields), template)
        assert compute("to_char", (INTERVAL, TEXT), TEXT, [intervals.pack(*fields)], template) == [wanted], (
            template,
            fields,
        )


def random_number_template(chance):
    whole = "".join(chance.choices("99990,G", k=chance.randrange(6))).lstrip(",G") + chance.choice("990")
    fraction = chance.choice(("", "", "V99", *(point + "".join(chance.choices("990", k=3)) for point in ".D.")))
    sign = chance.choice(
        ("{}", "{}", "{}", "S{}", "{}S", "MI{}", "{}MI", "{}PR", "SG{}", "{}SG", "PL{}", "L{}", "{}th")
    )
    usual = chance.choice(("", "FM")) + sign.format(whole + fraction) + chance.choice(("", "", ' "kWh"', " %"))
    return chance.choice((usual,) * 12 + ("RN", "FMrn", "9.99EEEE", ".99", "FM.90", "9S9", "9.9.9", "S9MI"))


@pytest.mark.parametrize(
    ("data_type", "name"), [(BIGINT, "int8"), (DOUBLE, "float8"), (REAL, "float4"), (numeric(18, 4), "numeric")]
)
def test_numbers_are_written_as_in_postgres(postgres, data_type, name):
    chance = random.Random(effort.seed(3))
    for _ in range(100 * ROUNDS):
        template = random_number_template(chance)
        assert is_number_template(template)
        units = [0, *(chance.randrange(-(10**size), 10**size) for size in (1, 2, 3, 3, 4, 5, 7))]
        values = units if name == "int8" else [unit / chance.choice((1, 2, 8, 16)) for unit in units]
        values = [f"{value:.4f}" for value in values] if name == "numeric" else values
        if name == "float4":
            # PostgreSQL multiplies with 24 bits, and may end the text where the 6 digits of a real end.
            values = [] if "V" in template else [value for value in values if abs(value) < 999]
        wanted = ask(
            postgres, f"array_agg(to_char(n::{name}, %s)) FROM unnest(%s::text[]) n", template, [*map(str, values)]
        )
        found = compute("_number_to_char", (data_type, TEXT), TEXT, values, template)
        assert found == (["error"] * len(values) if wanted == "error" else wanted or []), (template, values)


DATES = (
    "YYYY MM DD", "YYYY MM DD", "DD Mon YYYY", "MM DD YY", "Month DDth YYYY", "Dy DD RM YYYY BC", "IYYY IW ID", "YYY Q",
    "YYYY DDD", "IYYY IDDD", "YYYY WW", "YYYY MM W", "J", "CC YY MM", "Y,YYY FMMM FMDD", "FX YYYY MON", "IYYY MM",
)  # fmt: skip
TIMES = (
    "",
    "HH24 MI SS",
    "HH24 MI SS US",
    "HH12 MI AM",
    "HH24 MI SS MS TZH TZM",
    "SSSS FF2",
    "HH MI p.m. TZH",
    "HH24 FF3",
)


def damage(chance, text):
    """Return the text, or the text with a character removed, added or replaced, or cut short."""
    at, other = chance.randrange(len(text)), chance.choice(" 039/x")
    return chance.choice(
        (
            text,
            text,
            text[:at] + text[at + 1 :],
            text[:at] + other + text[at:],
            text[:at] + other + text[at + 1 :],
            text[:at],
        )
    )


def test_strings_are_read_as_in_postgres(postgres):
    chance = random.Random(effort.seed(4))
    for _ in range(60 * ROUNDS):
        words, zone = f"{chance.choice(DATES)} {chance.choice(TIMES)}".split(), chance.choice(ZONES)
        template = words[0] + "".join(chance.choice(SEPARATORS) + word for word in words[1:])
        postgres.execute(f"SET TIME ZONE '{zone}'")
        values = [chance.randrange(4 * 10**15) for _ in range(6)]
        texts = ask(postgres, f"array_agg(to_char({AS_MOMENT}, %s)) FROM unnest(%s::int8[]) m", template, values)
        texts = [damage(chance, text) for text in texts]
        for name, function, result, scale, zones in (
            ("_parse_timestamp", "to_timestamp", TIMESTAMPTZ_MICROS, 10**6, (zone,)),
            ("to_date", "to_date", DATE, 1000, ()),
        ):
            wanted = [
                ask(postgres, f"(extract(epoch FROM {function}(%s, %s)) * {scale})::int8", text, template)
                for text in texts
            ]
            found = compute(name, (TEXT,) * (2 + len(zones)), result, texts, template, *zones)
            # PostgreSQL's dates go on after the last timestamp.
            pairs = zip(texts, found, wanted, strict=True)
            assert [
                one
                for one in pairs
                if one[1] != one[2] and not (result == DATE and one[2] != "error" and one[2] > 9 * 10**15)
            ] == [], (template, zone)


def test_spaces_may_follow_the_comma_of_a_year():
    assert compute("to_date", (TEXT, TEXT), DATE, ["1, 970-1-2"], "Y,YYY-MM-DD") == [86_400_000]


def test_a_tie_in_the_fraction_is_rounded_away_from_the_year_2000():
    texts = ["1980-01-01 0.845", "2020-01-01 0.845"]
    found = compute("_parse_timestamp", (TEXT,) * 3, TIMESTAMPTZ_MICROS, texts, "YYYY-MM-DD SS.FF2", "UTC")
    assert [micros % 10**6 for micros in found] == [840_000, 850_000]
