"""Trimmed lists give the percentiles of all values, and stay short however the values are divided among the nodes."""

import numpy as np
import pyarrow as pa
import pytest

from cratepy.execution.distributed.rank_trimming import RankTrimmer
from cratepy.functions.aggregate.array_collectors import merge_percentiles
from cratepy.functions.aggregate.collectors import make_collector
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.model.plan.relations import RankedList, TrimmedLists, WantedRank
from cratepy.types.data_types import BOOLEAN, DOUBLE
from tests import effort
from tests.named_limits import limits

STEP = 4
GROUPS = ("a", "None", None)


def _draw_values(random):
    """Return one node's values of one group: none, few or many, with ties, or apart from those of other nodes."""
    count = random.choice((0, STEP - 1, 30, 1_000)) + random.integers(STEP)
    values = random.integers(random.choice((2, 50, 10**6)), size=count) + random.choice((0.0, 10**6))
    odd = random.choice((None, np.nan, np.inf, -np.inf))
    return np.where(random.random(count) < random.choice((0, 0.6)), odd, values).tolist()


def _trim(of_nodes, fraction, is_descending):
    rank = WantedRank(Literal(fraction, DOUBLE), Literal(is_descending, BOOLEAN))
    step = TrimmedLists((0,), (RankedList(1, 2, (rank,)),))
    schema = pa.schema({"c0": pa.string_view(), "c1": pa.list_(pa.float64()), "c2": pa.list_(pa.int64())})
    trimmers = [RankTrimmer(step, NO_STATEMENT, nodes=len(of_nodes)) for _ in of_nodes]
    batches = [pa.record_batch([GROUPS, lists, [None] * len(GROUPS)], schema=schema) for lists in of_nodes]
    batches = list(map(RankTrimmer.sort, trimmers, batches))
    for sender in trimmers:
        for receiver in trimmers:
            if receiver is not sender:
                receiver.add_samples(sender.list_own_samples())
    trimmed = list(map(RankTrimmer.trim, trimmers, batches))
    by_group = (zip(*(batch[name].to_pylist() for batch in trimmed), strict=True) for name in ("c1", "c2"))
    return [pa.array(list(lists), pa.list_(kind)) for lists, kind in zip(by_group, schema.types[1:], strict=True)]


@pytest.mark.parametrize("seed", effort.seeds(short=20, long=500))
@pytest.mark.parametrize("name", ["median", "percentile", "percentile_cont", "percentile_disc"])
def test_few_values_give_the_percentile_of_all(name, seed, monkeypatch):
    monkeypatch.setattr(limits, "RANK_SAMPLE_STEP", STEP)
    random = np.random.default_rng([seed, len(name)])
    of_nodes = [[_draw_values(random) for _ in GROUPS] for _ in range(random.integers(1, 7))]
    fraction = 0.5 if name == "median" else float(random.choice((0, 1, random.random(), random.random())))
    is_descending = "_" in name and bool(random.integers(2))
    values, weights = _trim(of_nodes, fraction, is_descending)

    found = merge_percentiles(DOUBLE, values, weights, *(pa.array([[c]]) for c in (name, fraction, is_descending)))

    constants = {"median": [], "percentile": [[fraction]]}.get(name, [[fraction], [is_descending]])
    in_python = make_collector(name, (DOUBLE,), DOUBLE)
    wanted = [in_python([v for own in group for v in own], *constants) for group in zip(*of_nodes, strict=True)]
    assert repr(found.to_pylist()) == repr(wanted)
    assert max(sum(map(len, lists)) for lists in values.to_pylist()) <= (5 * len(of_nodes) + 6) * STEP
