"""No function, operator, cast or aggregate holds the interpreter's lock for long, which would freeze its node.

The tests walk the registries, so a new function is covered without a change here. The short form samples the calls of
each function, and the long form (``make costs``) tries many more.
"""

from __future__ import annotations

import decimal
import itertools
import queue
import random
import re
import subprocess
import sys
import threading
import unicodedata
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

import pytest
import trio

from cratepy.errors import CrateError
from cratepy.execution.engine.kernels import FragmentStatus, Stopped
from cratepy.functions.aggregate import collectors
from cratepy.functions.analysis.tokenizers import split_standard
from cratepy.functions.evaluate import row_function
from cratepy.functions.registry import SCALARS, can_cast, resolve, resolve_aggregate, resolve_table_function
from cratepy.functions.scalar.json.json_documents import contains
from cratepy.functions.scalar.numbers.division import _find_whole_root
from cratepy.functions.scalar.text.code_points import NORMAL_FORMS
from cratepy.functions.scalar.text.pattern_sizes import compile_bounded
from cratepy.functions.scalar.text.patterns import find_matches, matches_whole, regexp_replace
from cratepy.functions.scalar.text.regex_translation import translate_pattern
from cratepy.functions.signatures import Declaration
from cratepy.functions.table_functions import TABLE_FUNCTIONS
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.runtime.abandonment import Abandoned
from cratepy.runtime.tasks import run_in_thread
from cratepy.types.casts import convert
from cratepy.types.data_types import INTEGER, JSONB, NUMERIC, TEXT, DataType
from cratepy.types.normal_forms import normalize
from tests import effort
from tests.costs.calls import calls_of
from tests.costs.lock_holds import NUMERICS, SIZE, TEXTS, _run_for, holds_lock_too_long, list_hard_values
from tests.costs.test_function_sizes import PLANNED, cast_targets
from tests.named_limits import limits


def call(name: str, types: Sequence[DataType], *values: Any) -> Any:
    found = resolve(name, types)
    return row_function(name, found.argument_types, found.result_type)(*values)


def check(name: str, compute: Callable[..., Any], types: Sequence[DataType], *, samples: int) -> None:
    chance, pools = random.Random(effort.seed(name)), list(map(list_hard_values, types))
    combinations = list(itertools.product(*pools[:4]))
    for first in chance.sample(combinations, min(effort.choose(short=samples, long=60), len(combinations))):
        values = (*first, *(pool[-1] for pool in pools[4:]))
        is_held = holds_lock_too_long(partial(compute, *values))
        assert not is_held, (name, [ascii(value)[:20] for value in first])


def list_overloads(name: str, find: Callable[..., Any]) -> Iterator[Any]:
    for data_type, count in itertools.product((TEXT, NUMERIC, JSONB), (1, 2, 3)):
        try:
            found = find(name, [data_type] * count)
        except CrateError:
            continue
        yield found


def test_an_interrupted_call_leaves_no_lock_held() -> None:
    lock = threading.Lock()

    def take_turns() -> None:
        for _ in range(10_000_000):
            with lock:
                (lambda: None)()

    for _ in range(30):
        _run_for(take_turns, 0.002)
        assert not lock.locked()


def test_the_measure_tells_one_long_call_from_many_short_ones() -> None:
    assert holds_lock_too_long(partial(pow, 7, 10**8))
    assert not holds_lock_too_long(lambda: any(number < 0 for number in itertools.count()))


@pytest.mark.parametrize(
    "declaration",
    [
        one
        for one in SCALARS
        if not one.takes_context and one.is_immutable and one.name not in PLANNED and any(calls_of(one))
    ],
    ids=lambda one: one.name,
)
def test_a_function_lets_other_threads_run(declaration: Declaration) -> None:
    for types, result in calls_of(declaration):
        samples = len(NUMERICS) if types == (NUMERIC,) else 1
        check(declaration.name, row_function(declaration.name, types, result), types, samples=samples)


def test_a_cast_lets_other_threads_run() -> None:
    for source, target in itertools.product((TEXT, NUMERIC, JSONB), cast_targets()):
        if can_cast(source, target, explicit=True) and ((target.element or target).length or 0) < SIZE:
            check(target.name, lambda value, types=(source, target): convert(value, *types), [source], samples=2)


@pytest.mark.parametrize("name", collectors._COLLECTOR_FACTORIES)
def test_an_aggregate_lets_other_threads_run(name: str) -> None:
    for found in list_overloads(name, resolve_aggregate):
        if name == "sum" and found.result_type != NUMERIC:
            continue  # Only the engine sums other numbers.
        collect = collectors.make_collector(name, found.argument_types, found.result_type)
        columns = [(list_hard_values(data_type) * 8)[:8] for data_type in found.argument_types]
        assert not holds_lock_too_long(partial(collect, *columns))


@pytest.mark.parametrize("function", TABLE_FUNCTIONS, ids=lambda function: function.name)
def test_a_table_function_lets_other_threads_run(function: Any) -> None:
    def read(types: tuple[DataType, ...], *values: Any) -> None:
        list(itertools.islice(function.rows(values, types), 10))

    for found in list_overloads(function.name, resolve_table_function):
        check(function.name, partial(read, found.argument_types), found.argument_types, samples=1)


def test_the_calls_that_once_froze_a_node_let_other_threads_run() -> None:
    calls = [
        *(partial(call, "op_^", [NUMERIC] * 2, *pair) for pair in itertools.product([*NUMERICS, "-1"], repeat=2)),
        *(partial(call, name, [TEXT], TEXTS[0]) for name in ("normalize", "is_normalized")),
        partial(call, "normalize", [TEXT], "\u0f73" * SIZE),
        partial(call, "_postgres_root_of_quotient", [NUMERIC, NUMERIC, INTEGER], *NUMERICS[:2], 100),
        partial(call, "btrim", [TEXT] * 2, *TEXTS[:2]),
        partial(call, "op_~", [TEXT] * 2, "a", "}" * SIZE),
        partial(call, "width_bucket", [NUMERIC] * 3 + [INTEGER], *NUMERICS[:3], 5),
        partial(call, "jsonb_path_query_first", [JSONB, TEXT], f"[{NUMERICS[0]}.5]", "$[$[0]]"),
        partial(call, "jsonb_path_query_first", [JSONB, TEXT], "1", '\\"' * 4_000),
        # Each attempt needs a new pattern, because only its first search is slow.
        *(
            lambda pattern=pattern: compile_bounded(pattern.format("a" * 1_500))[0].search("b" + "a" * 3_000 + "c")
            for pattern in (
                "{0}",
                "(?i){0}",
                "(?fi){0}",
                ".*?({0})",
                "{0}b|{0}c",
                "(?r){0}",
                "{0}c",
                "(?r){0}c",
                "b{0}",
            )
        ),
        partial(translate_pattern, "[" * SIZE),
        *(partial(split_standard, start + "_" * SIZE) for start in ("", "é ")),
    ]
    assert [number for number, compute in enumerate(calls) if holds_lock_too_long(compute)] == []


def test_powers_and_logarithms_of_long_numerics_keep_their_digits() -> None:
    chance = random.Random(effort.seed("powers"))
    powers, logarithms = (decimal.Context(prec=digits, rounding=decimal.ROUND_HALF_UP) for digits in (38, 34))
    for zeros in (0, 20, 39, 40, 41, 100, 170):
        digits = str(chance.getrandbits(600))
        for base in (f"1.{'0' * zeros}{digits}", f"0.{'9' * zeros}{digits}", f"{digits}.5"):
            large = "3" * (zeros + 3) if base[1] == "." else "101"
            for pair in ((base, "0.5"), (base, f"-2.{digits}"), (f"-{base}", large), (f"-{base}", large[:-1] + "0")):
                # Python does not always round the last digit of a power correctly, so it computes more of them.
                expected = powers.plus(decimal.Context(prec=100).power(*map(decimal.Decimal, pair)))
                assert decimal.Decimal(call("op_^", [NUMERIC] * 2, *pair)) == expected
            for name in ("ln", "log10"):
                assert decimal.Decimal(call(name, [NUMERIC], base)) == getattr(logarithms, name)(decimal.Decimal(base))


def test_a_long_square_root_is_cut_at_its_last_whole_digit() -> None:
    chance = random.Random(effort.seed("roots"))
    for _ in range(100):
        root = chance.getrandbits(chance.randrange(3_000, 20_000)) + 1
        for number, expected in ((root * root - 1, root - 1), (root * root, root), (root * (root + 2), root)):
            assert _find_whole_root(decimal.Decimal(number)) == expected


def test_text_is_normalized_in_pieces_as_it_is_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    chance = random.Random(effort.seed("normalize"))
    characters = (
        "aeéṩ\u0301\u0316\u0323\u0307\u0344\u0f73\u1100\u1161\u11a8가\u0cc6\u0cc2\u0cd5\uff76\uff9e\ufb01\u1dc0"
    )
    for _ in range(2_000):
        monkeypatch.setattr(limits, "NORMALIZED_PIECE_CHARS", chance.randint(1, 5))
        text, form = "".join(chance.choices(chance.sample(characters, 6), k=30)), chance.choice(NORMAL_FORMS)
        for whole in (unicodedata.normalize, unicodedata.ucd_3_2_0.normalize):
            assert normalize(form, text, whole) == whole(form, text)


@pytest.mark.parametrize(("name", "strip"), [("btrim", str.strip), ("ltrim", str.lstrip), ("rtrim", str.rstrip)])
def test_many_characters_are_trimmed_like_few(name: str, strip: Callable[[str, str], str]) -> None:
    for text in ("", "abba", "abxaybb", "x"):
        assert call(name, [TEXT] * 2, text, "ab" * 100) == strip(text, "ab")


def test_containment_of_many_objects_leaves_the_event_loop_and_takes_linear_work() -> None:
    objects = [{"kind": "a", "tags": [{"id": number}]} for number in range(6_000)]
    assert WorkBudget(50_000 * len(objects)).run(contains, objects, objects[::-1])
    with pytest.raises(NeedsWorkerThread):
        WorkBudget().run(contains, objects, objects)


def test_many_items_are_contained_if_each_one_is() -> None:
    chance = random.Random(effort.seed("containment"))

    def make(depth: int) -> Any:
        if not depth:
            return chance.choice([1, decimal.Decimal("1.0"), True, None, "1", "array", [], {}])
        items = [make(chance.randrange(depth)) for _ in range(chance.randrange(3))]
        return chance.choice([items, dict(zip("ab", items, strict=False))])

    for _ in range(500):
        whole, item = [make(3) for _ in range(20)], make(2)
        assert contains(whole, [*whole, item]) == contains(whole, [item])


def test_containment_ends_with_its_fragment_or_its_task() -> None:
    objects, status = [{"a": number} for number in range(2_000)], FragmentStatus()
    with pytest.raises(Stopped):
        status.call_checked(lambda: (status.stop(), contains(objects, objects)))
    is_left, outcome = threading.Event(), queue.Queue[object]()

    def compute(scope: trio.CancelScope) -> None:
        trio.from_thread.run_sync(scope.cancel)
        is_left.wait()
        try:
            outcome.put(contains(objects, objects))
        except Abandoned as error:
            outcome.put(error)

    async def abandon() -> None:
        with trio.CancelScope() as scope:
            await run_in_thread(compute, scope, abandon_on_cancel=True)
        is_left.set()

    trio.run(abandon)
    assert isinstance(outcome.get(timeout=60), Abandoned)


@pytest.mark.parametrize(
    "change",
    [
        "del core.Sequence._flush_characters; core.Sequence.pack_characters = lambda self, info: self",
        "core.Sequence._flush_characters = staticmethod(lambda other: None); "
        "core.Sequence.pack_characters = lambda self, info: self._flush_characters(0) or self",
    ],
)
def test_patterns_work_if_the_regex_package_packs_literals_differently(change: str) -> None:
    script = f"from regex import _regex_core as core; {change}; from {compile_bounded.__module__} import *; "
    subprocess.run([sys.executable, "-c", script + "assert compile_bounded('abc')[0].search('xabc')"], check=True)


@pytest.mark.parametrize("template", ["{}", "(?i){}", "(?<={})b", "b*?({})+", "{}?b"])
def test_a_long_literal_matches_in_pieces(template: str) -> None:
    for length in (63, 64, 65, 129):
        pattern, text = template.format("a" * length), "".join(f"{'a' * count}bA" for count in (62, 64, 65, 128, 300))
        ours, theirs = compile_bounded(pattern)[0].finditer(text), re.finditer(pattern, text)
        assert [match.span() for match in ours] == [match.span() for match in theirs]


@pytest.mark.parametrize(
    ("pattern", "text"),
    [
        (f"{'a' * 900}b", "a" * 1_000_000),
        (f"(?i){'ab' * 900}c", "AB" * 500_000),
        (rf"\w+{'a' * 700}b{'a' * 700}", "a" * 20_000),
        (rf"\w+{'a' * 300}", f"{'a' * 299}b" * 200),
        ("a" * 900, f"{'a' * 899}b" * 500),
    ],
    ids=range(5),
)
def test_a_text_that_nearly_has_a_long_literal_everywhere_is_searched(pattern: str, text: str) -> None:
    assert find_matches(pattern, "", text) == []


@pytest.mark.parametrize(("unit", "flags"), [("a", ""), ("ab", ""), ("A", "i"), ("É", "i")])
def test_a_repeating_literal_behind_a_repetition_is_not_tried_where_it_is_missing(unit: str, flags: str) -> None:
    pattern = rf"\w+{unit.lower() * 700}"
    nearly = f"{unit * 699}_" * 100
    assert find_matches(pattern, flags, nearly) == []
    assert not matches_whole(f".*{pattern}.*", flags, nearly)
    assert regexp_replace(nearly, pattern, "!", flags) == nearly
    twice = f"x{unit * 700} y{unit * 1500} {nearly}"
    assert [match[0][0] for match in find_matches(pattern, flags, twice)] == ["x", "y"]
    assert regexp_replace(twice, pattern, "!", flags + "g") == f"! ! {nearly}"


@pytest.mark.parametrize("template", ["x(?:{})?", "{}|x", "x(?!{})", "(?:{})*x", "(?<!{})x", "(y)?(?(1){}|x)"])
def test_an_optional_long_literal_may_be_missing(template: str) -> None:
    assert [match[0] for match in find_matches(template.format("a" * 700), "", "x x")] == ["x", "x"]


def test_long_literals_are_found_in_both_directions() -> None:
    chance = random.Random(effort.seed("literals"))
    for _ in range(40):
        literal = "".join(chance.choice(["a", "b", "ab"]) * chance.choice([1, 70, 450]) for _ in range(3))
        text = f"{literal[1:]}-x{literal}y-{literal[:-1]}"
        for template in ("{}", "(?r){}", r"\w({})\w", r"(?ri)\w{}\w", r"\b\w+?{}"):
            pattern = template.format(literal)
            ours, theirs = compile_bounded(pattern)[0].search(text), re.search(re.sub(r"\(\?ri?\)", "", pattern), text)
            assert ours.span() == theirs.span(), pattern
