"""Compares the console's tree of spans with a plain computation, on seeded traces. It needs no browser."""

import json
import random
import subprocess
from pathlib import Path

import playwright

NODE_JS = Path(playwright.__file__).parent / "driver" / "node"
TREE = Path(__file__).parents[3] / "cratepy/server/console/src/traces/tree.js"
PROGRAM = f"""
import {{ json }} from "node:stream/consumers";
import {{ buildTrace }} from "{TREE.as_uri()}";
const describe = ({{ name, key, depth, descendants, ownMs }}) => ({{ name, key, depth, descendants, ownMs }});
console.log(JSON.stringify((await json(process.stdin)).map((spans) => buildTrace({{ spans }}).spans.map(describe))));
"""


def build_trees(traces):
    command = [NODE_JS, "--input-type=module", "--eval", PROGRAM]
    return json.loads(subprocess.check_output(command, input=json.dumps(traces), text=True, timeout=120))


def make_row(number, *, parent, period=range(1), kind=None):
    """Return a span as /_traces/trace has it. The parent 0 is none, and the period is in milliseconds."""
    return [f"{number:016x}", f"{parent:016x}", "shop", number, period.start * 1000, len(period) * 1000, "ok", kind]


def test_own_time_is_the_time_in_which_no_descendant_runs():
    chance = random.Random(1)
    traces = []
    expected = []
    for _ in range(200):
        parents = {number: chance.randrange(number) for number in range(1, chance.randint(2, 16))}
        periods = {number: range(*sorted(chance.choices(range(60), k=2))) for number in parents}
        own = {number: set(period) for number, period in periods.items()}
        for number, period in periods.items():
            ancestor = parents[number]
            while ancestor:
                own[ancestor] -= set(period)
                ancestor = parents[ancestor]
        traces.append([make_row(number, parent=parent, period=periods[number]) for number, parent in parents.items()])
        expected.append({str(number): len(times) for number, times in own.items()})
    assert [{span["name"]: span["ownMs"] for span in tree} for tree in build_trees(traces)] == expected


def test_each_span_is_listed_once_despite_cycles_gaps_and_shared_ids():
    chance = random.Random(2)
    kinds = ("client", "server", None)
    traces = [
        [make_row(chance.randint(1, 12), parent=chance.randint(0, 14), kind=chance.choice(kinds)) for _ in range(12)]
        for _ in range(300)
    ]
    for tree in build_trees(traces):
        assert len(tree) == len({span["key"] for span in tree}) == 12
        assert sum(1 + span["descendants"] for span in tree if span["depth"] == 0) == 12


def test_a_root_is_not_blamed_for_a_span_whose_parent_is_missing():
    (tree,) = build_trees([[make_row(1, parent=0, period=range(100)), make_row(3, parent=2, period=range(5, 95))]])
    assert [span["ownMs"] for span in tree] == [10, 90]


def test_a_root_is_not_blamed_for_many_consumers_that_outlast_their_producer():
    consumers = [make_row(3 + turn, parent=2, period=range(10 * turn + 1, 10 * turn + 10)) for turn in range(100)]
    (tree,) = build_trees([[make_row(1, parent=0, period=range(1000)), make_row(2, parent=1), *consumers]])
    assert tree[0]["ownMs"] == 99


def test_a_trace_may_be_as_deep_as_it_has_spans():
    chain = [make_row(number + 1, parent=number, period=range(2 * number, 2 * number + 1)) for number in range(20_000)]
    (tree,) = build_trees([chain])
    assert tree[-1]["depth"] == tree[0]["descendants"] == 19_999
