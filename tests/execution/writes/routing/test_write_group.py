"""Tests that the statements of a request share their steps, and that none can stop the others."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from cratepy.errors import BadRequest, CrateError, NoMaster
from cratepy.execution.writes.new_partitions import create_partitions
from cratepy.execution.writes.routing.write_group import SharedStep, WriteGroup
from cratepy.model.cluster.commands import CreatePartitions

_STEP, _OTHER_STEP = SharedStep[str](), SharedStep[str]()


def _run_group(*members: Callable[[], Awaitable[object]]) -> list[object]:
    """Return what each member returns, or the class of its error."""
    results: list[object] = [None] * len(members)

    async def join(group: WriteGroup, index: int) -> None:
        with group.join():
            try:
                results[index] = await members[index]()
            except (CrateError, trio.TooSlowError) as error:
                results[index] = type(error)

    async def main() -> None:
        group = WriteGroup(len(members))
        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                for index in range(len(members)):
                    nursery.start_soon(join, group, index)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    return results


async def _gather(item: str, *, step: SharedStep[str] = _STEP, after_s: float = 0, patience_s: float = 30) -> str:
    await trio.sleep(after_s)
    with trio.fail_after(patience_s):
        return "".join(sorted(await step.gather([item])))


def test_one_member_gets_all_items_of_its_step_once_the_rest_have_ended() -> None:
    *taken, other, _ = _run_group(
        partial(_gather, "a"),
        partial(_gather, "b", after_s=0.1),
        partial(_gather, "c", step=_OTHER_STEP),
        partial(trio.sleep, 0.2),
    )
    assert (sorted(taken), other) == (["", "ab"], "c")


def test_a_cancelled_member_takes_its_items_back() -> None:
    results = _run_group(partial(_gather, "a", patience_s=0.1), partial(_gather, "b", after_s=0.2))
    assert results == [trio.TooSlowError, "b"]


def test_a_member_that_waits_for_another_ends_the_sharing() -> None:
    lock = trio.Lock()

    async def gather_twice() -> str:
        async with lock:
            return await _gather("a") + await _gather("b", patience_s=0.01)

    assert _run_group(gather_twice, gather_twice) == ["ab", "ab"]


@pytest.mark.parametrize(
    ("error", "is_upgraded", "results", "command_sizes"),
    [
        (None, True, [None, None], [2]),
        (None, False, [None, None], [1, 1]),
        (BadRequest, True, [None, BadRequest], [2, 1, 1]),
        (NoMaster, True, [NoMaster, NoMaster], [2]),
    ],
)
def test_each_table_learns_what_became_of_its_partitions(
    error: type[CrateError] | None, is_upgraded: bool, results: list[object], command_sizes: list[int]
) -> None:
    submitted = []

    async def submit(command: CreatePartitions) -> None:
        tables = [part.table_uuid for part in (command, *command.others)]
        submitted.append(len(tables))
        if error is not None and "b" in tables:
            raise error("refused")

    cluster = SimpleNamespace(submit=submit, state=SimpleNamespace(all_nodes_have=lambda _: is_upgraded))
    members = [partial(create_partitions, cluster, SimpleNamespace(uuid=uuid), [("1",)], str) for uuid in "ab"]
    assert (_run_group(*members), submitted) == (results, command_sizes)
