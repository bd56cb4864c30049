"""Runs an action in the middle of a statement."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

from cratepy.execution.scan.row_reader import RowReader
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

    with mock.patch.object(RowReader, "read", interrupted):
        yield
    assert not waiting
