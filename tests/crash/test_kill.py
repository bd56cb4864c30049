"""The quick version of ``make crash-kill``: a few kills at system calls and at random times."""

from __future__ import annotations

import pytest

from tests import effort
from tests.crash.killing import Chain, strace_refusal
from tests.crash.serving import serve_and_kill


@pytest.mark.parametrize("is_traced", [True, False])
def test_a_killed_process_loses_no_acknowledged_write(is_traced: bool) -> None:
    refusal = strace_refusal() if is_traced else None
    if refusal is not None:
        pytest.skip(refusal)
    chain = Chain(seed=effort.seed(7), is_traced=is_traced)
    chain.run(effort.choose(short=4, long=8))
    assert chain.failures == []
    assert not is_traced or chain.points.total() > 0


def test_a_killed_server_loses_no_write_and_splits_no_commit() -> None:
    assert serve_and_kill(effort.choose(short=2, long=6), effort.seed(7)).wrong == []
