"""Text search and pg_trgm take time and memory in proportion to their arguments, and end when they are cancelled.

Each function and cast gets long arguments in the shapes that are hard for a tokenizer or a parser, or that pair many
words with many others. The gate counts the calls of functions, for the cases that have failed before and a few others.
The long form tries many, and also measures the processor time of longer arguments, which includes regular expressions.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import random
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from cratepy.errors import CrateError, TextSearchLimit
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.registry import resolve
from cratepy.functions.text_search import allowance, declarations, trigrams
from cratepy.model.plan.expressions import Call, Cast, Literal
from cratepy.types import text_queries, text_vectors
from cratepy.types.data_types import TEXT, TSQUERY, TSVECTOR, DataType
from harness.cost_growth import watch
from tests import effort
from tests.costs.allocations import measure, small_node
from tests.execution.engine.tables import CONTEXT
from tests.named_limits import limits

#: The length of each argument whose calls and memory are counted, and of each one whose time is measured.
COUNTED_CHARS, TIMED_CHARS = 30_000, 1_000_000
MEMORY_BYTES = 4 * limits.MIB
#: The calls for each character, and those between two checks for a cancellation.
CALLS_PER_CHAR_MAX, UNCHECKED_CALLS_MAX = 200, 60_000
SECONDS_PER_CHAR_MAX, UNCHECKED_SECONDS_MAX = 100e-6, 1.0

#: A shape makes a value of about the given length.
Shape = Callable[[int], Any]


def repeated(piece: str, *, before: str = "", after: str = "") -> Shape:
    return lambda length: before + piece * (length // len(piece)) + after


def numbered(template: str, separator: str) -> Shape:
    """Return the shape of distinct words. ``{0}`` is the word, and ``{1}`` its position."""
    return lambda length: separator.join(
        template.format(f"w{number:06}", min(number + 1, text_vectors.POSITION_MAX))
        for number in range(length // len(template.format("w000000", 16_383) + separator))
    )


def shortened(shape: Shape) -> Shape:
    """Return a shape of a query that stays below the limit of nodes."""
    return lambda length: shape(min(length, COUNTED_CHARS))


TEXTS: dict[str, Shape] = {
    **{
        piece: repeated(piece, after="a")
        for piece in ("a", "a ", "a/", "a.", "a-", "a_", "1.", "/..", "a@", "語", "'\\")
    },
    **{
        piece: repeated(piece, after="a") for piece in ("a&", "a<->", "(((a)))|", "the or ", '-"a', "<a ", '<a "', "&a")
    },
    "comment": repeated("a-<", before="<!--"),
    "string of a tag": repeated("\\a", before='<a b="'),
    "positions": repeated("1,", before="a:", after="1"),
    "words": numbered("{0}", " "),
    "far words": numbered("{0}" + " x" * 20, " "),
    "ideographs": lambda length: "".join(map(chr, random.Random(0).choices(range(0x4E00, 0x9FFF), k=length))),
}
SHAPES: dict[str, dict[str, Shape]] = {
    "text": TEXTS,
    "tsvector": {
        "words": numbered("'{0}':{1}", " "),
        "stripped": numbered("'{0}'", " "),
        "frequent": numbered("'{0}':" + ",".join(map(str, range(1, 200))), " "),
    },
    "tsquery": {
        "word": lambda _: "'a'",
        "missing word": lambda _: "'a' & 'b'",
        "all": shortened(numbered("'{0}'", " & ")),
        "none": shortened(numbered("!'{0}x'", " & ")),
        "any": shortened(numbered("'{0}x'", " | ")),
        "phrase": shortened(numbered("'{0}'", " <-> ")),
        "prefixes": shortened(repeated("'w':* <0> ", after="'w':*")),
        "quotes": shortened(numbered("' {0}'", " | ")),
    },
    "json": {"strings": lambda length: json.dumps(["a b"] * (length // 7))},
    "array": {"words": lambda length: TEXTS["words"](length).split()},
    "regconfig": {"english": lambda _: "english"},
    "integer": {"all bits": lambda _: 63},
}
SHAPES["jsonb"] = SHAPES["json"]
#: The arguments that are no text to search, by function and place.
OPTIONS: dict[tuple[str, int], dict[str, Shape]] = {
    ("setweight", 1): {"A": lambda _: "A"},
    ("ts_filter", 1): {"D": lambda _: ["D"]},
    ("ts_headline", 3): {
        options: lambda _, options=options: options
        for options in ("", "HighlightAll=true", "MaxFragments=99999", "MaxWords=999999, MinWords=99999")
    },
}
CASTS = {"::tsvector": TSVECTOR, "::tsquery": TSQUERY}


def list_overloads() -> Iterator[tuple[str, tuple[DataType, ...]]]:
    for declaration in (*declarations.DECLARATIONS, *trigrams.DECLARATIONS):
        for signature in declaration.signatures:
            types = signature.parameters
            if types and all(one.kind in SHAPES and one.element in (None, TEXT) for one in types):
                yield declaration.name, types
    yield from ((name, (TEXT,)) for name in CASTS)


def list_shapes(name: str, types: tuple[DataType, ...]) -> list[dict[str, Shape]]:
    return [OPTIONS.get((name, place)) or SHAPES[one.kind] for place, one in enumerate(types)]


#: Each case is a function with the name of a shape for each argument, and has the types of those arguments.
CASES = {
    (name, *shapes): types
    for name, types in list_overloads()
    for shapes in itertools.product(*list_shapes(name, types))
}
KNOWN_CASES = [
    ("to_tsvector", "english", "a/"),
    *(("to_tsvector", "english", shape) for shape in ("1.", "a.", "a-", "comment", "string of a tag")),
    ("::tsquery", "a&"),
    ("::tsvector", "positions"),
    ("ts_headline", "english", "words", "any"),
    (declarations.VECTOR_MATCH, "words", "quotes"),
    ("ts_rank", "stripped", "all"),
]


def sample_cases(count: int) -> list[tuple[str, ...]]:
    """Return up to so many cases of each function."""
    chance, by_name = random.Random(effort.seed("text search")), itertools.groupby(sorted(CASES), lambda case: case[0])
    groups = [list(cases) for _, cases in by_name]
    return [case for cases in groups for case in chance.sample(cases, min(count, len(cases)))]


def prepare(case: tuple[str, ...], length: int) -> Callable[[], None]:
    """Return the computation of a case. An error for the client is as good as a result."""
    (name, *chosen), types = case, CASES[case]
    values = [shapes[shape](length) for shapes, shape in zip(list_shapes(name, types), chosen, strict=True)]
    arguments = tuple(map(Literal, values, types))
    call = Cast(arguments[0], CASTS[name]) if name in CASTS else Call(name, arguments, resolve(name, types).result_type)

    def compute() -> None:
        with contextlib.suppress(CrateError):
            evaluate_expression(call, NO_COLUMNS, CONTEXT)

    return compute


@contextlib.contextmanager
def counting_calls() -> Iterator[Callable[[], float]]:
    """Yield a clock that counts the calls of Python and C functions."""
    calls = itertools.count()
    sys.setprofile(lambda _frame, event, _argument: event.endswith("call") and next(calls))
    try:
        yield calls.__next__
    finally:
        sys.setprofile(None)


@pytest.fixture
def _proportional_allowance(monkeypatch: pytest.MonkeyPatch) -> None:
    """Take away the work that any call may do, which would hide how the rest grows, and shorten the rest."""
    monkeypatch.setattr(allowance, "TEXT_SEARCH_NS_PER_CHAR", 1_000)
    monkeypatch.setattr(allowance, "TEXT_SEARCH_NS_MIN", 0)


@pytest.mark.usefixtures("_proportional_allowance")
@pytest.mark.parametrize("case", [*KNOWN_CASES, *sample_cases(effort.choose(short=0, long=8))], ids=repr)
def test_calls_and_memory_are_bounded_and_a_cancellation_is_noticed(case: tuple[str, ...]) -> None:
    prepare(case, 100)()  # This compiles the patterns.
    compute, calls_max = prepare(case, COUNTED_CHARS), CALLS_PER_CHAR_MAX * COUNTED_CHARS * (len(case) - 1)
    with counting_calls() as clock:
        work = watch(compute, clock, total_max=calls_max)
    assert work.total <= calls_max
    assert work.unchecked <= UNCHECKED_CALLS_MAX
    with small_node(MEMORY_BYTES):
        assert measure(compute).peak_bytes <= MEMORY_BYTES


@pytest.mark.long
@pytest.mark.parametrize("case", [*KNOWN_CASES, *sample_cases(2)], ids=repr)
def test_processor_time_is_bounded_and_a_cancellation_is_noticed(case: tuple[str, ...]) -> None:
    seconds_max = SECONDS_PER_CHAR_MAX * TIMED_CHARS
    work = watch(prepare(case, TIMED_CHARS), time.thread_time, total_max=seconds_max)
    assert work.total <= seconds_max
    assert work.unchecked <= UNCHECKED_SECONDS_MAX


def call(name: str, *values: Any, types: tuple[DataType, ...]) -> Any:
    found = resolve(name, types)
    return evaluate_expression(Call(name, tuple(map(Literal, values, types)), found.result_type), NO_COLUMNS, CONTEXT)


def test_the_largest_vector_and_query_are_read_and_larger_ones_refused() -> None:
    lexemes = [f"{number:03}{'x' * 1_022}" for number in range(1_000)] + [
        f"{number:02}{'y' * 1_023}" for number in range(23)
    ]
    vector = text_vectors.parse_vector(" ".join(lexemes))
    assert text_vectors.decode_vector(text_vectors.encode_vector(vector)) == vector
    query = text_queries.parse_query("&".join("a" * 16_384))
    assert call("numnode", query, types=(TSQUERY,)) == text_queries.QUERY_NODES_MAX
    for make in (
        lambda: call(declarations.VECTOR_CONCAT, vector, "'z'", types=(TSVECTOR, TSVECTOR)),
        lambda: text_vectors.parse_vector(" " * (text_vectors.VECTOR_CHARS_MAX + 1)),
        lambda: call("_tsquery_op_&&", query, "'b'", types=(TSQUERY, TSQUERY)),
        lambda: text_queries.parse_query(" " * (text_queries.QUERY_CHARS_MAX + 1)),
    ):
        with pytest.raises(TextSearchLimit):
            make()


@pytest.mark.usefixtures("_proportional_allowance")
def test_too_many_pairs_and_trigrams_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    vector, query = SHAPES["tsvector"]["stripped"](20_000), SHAPES["tsquery"]["all"](20_000)
    monkeypatch.setattr(trigrams, "TRIGRAMS_MAX", 1_000)
    with pytest.raises(TextSearchLimit, match="too many pairs"):
        call("ts_rank", vector, query, types=(TSVECTOR, TSQUERY))
    with pytest.raises(TextSearchLimit, match="1000 distinct trigrams"):
        call("show_trgm", TEXTS["ideographs"](2_000), types=(TEXT,))
