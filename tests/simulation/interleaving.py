"""Runs an action in the middle of a statement."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

from cratepy.execution.scan.row_reader import RowReader
from cratepy.execution.writes.single_changes import SingleRowChanges
from cratepy.execution.writes.update_delete import UpdateDeleteExecutor
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scripts import LocalNode


@contextmanager
def before_first_read(node: Process | LocalNode, *statements: str) -> Iterator[None]:
    """Run statements of another client just before a statement reads the rows that it changes."""
    waiting, read = [statements], RowReader.read

    async def interrupted(*arguments: Any, for_change: bool = False, **options: Any) -> Any:
        for statement in waiting.pop() if for_change and waiting else ():
            await node.sql(statement)
        return await read(*arguments, for_change=for_change, **options)

    # Nothing can come between the read and the write of a row on its primary, so it takes the path of several rows.
    with (
        mock.patch.object(RowReader, "read", interrupted),
        mock.patch.object(SingleRowChanges, "begin_change", return_value=None),
        mock.patch.object(SingleRowChanges, "send", return_value=None),
    ):
        yield
    assert not waiting


@contextmanager
def after_search(node: Process | LocalNode, *statements: str) -> Iterator[None]:
    """Run statements of another client as soon as an UPDATE has found its rows, before it chooses a path for them."""
    waiting, list_candidates = [statements], UpdateDeleteExecutor._candidates

    async def interrupted(*arguments: Any) -> Any:
        candidates = await list_candidates(*arguments)
        for statement in waiting.pop() if waiting else ():
            await node.sql(statement)
        return candidates

    with mock.patch.object(UpdateDeleteExecutor, "_candidates", interrupted):
        yield
    assert not waiting
