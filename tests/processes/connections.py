"""Runs test code with a driver's connection to a node."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any

import asyncpg

from harness.processes import Node


def with_asyncpg(node: Node, work: Any) -> Any:
    """Run an async function with an asyncpg connection and return its result."""

    async def run() -> Any:
        connection = await asyncpg.connect(host="127.0.0.1", port=node.psql_port, user="crate", database="doc")
        try:
            return await work(connection)
        finally:
            await connection.close()

    coroutine: Coroutine[Any, Any, Any] = run()
    return asyncio.run(coroutine)
