"""Tests every kind of statement in a read-only session of the superuser, whom no privilege stops."""

from __future__ import annotations

import pytest
import trio

from tests.privileges.node import start_node
from tests.privileges.statements import STATEMENTS

#: Statements that only add files for a backup. The cluster state tracks a running snapshot.
_EXPORTS = ("CREATE SNAPSHOT store.", "VERIFY SNAPSHOT", "COPY own.decoy TO DIRECTORY")
#: The statements that need more than DQL, but that a read-only session runs or skips with a notice.
_ALLOWED = (
    *("OPTIMIZE", "ANALYZE", "ALTER RECEIVER vault.pager TEST", "SELECT * FROM read_json", "SELECT pg_stat", "KILL"),
    *("CREATE INDEX", "DROP INDEX", "ALTER INDEX", "REINDEX", "COMMENT ON INDEX", "ALTER TABLE vault.recap OWNER"),
)


@pytest.mark.parametrize("mode", ["SET default_transaction_read_only = on", "BEGIN READ ONLY"])
def test_a_read_only_session_changes_nothing_and_says_so(mode: str) -> None:
    trio.run(_check_statements, mode)


async def _check_statements(mode: str) -> None:
    async with start_node() as node:
        state, data, unrefused = node.read_state(), await node.read_data(), []
        for needs, script in STATEMENTS:
            if script.startswith(_EXPORTS):
                continue
            reply = await node.attempt(f"{mode}; {script}", "crate")
            assert node.read_state() == state, script
            is_change = needs and not needs.startswith("DQL") and not script.startswith(_ALLOWED)
            if (is_change and "ERROR 25006" not in reply) or "XX000" in reply:
                unrefused.append((script, reply))
        assert unrefused == []
        assert await node.read_data() == data
        for script in ("SELECT * FROM vault.wages", "COPY vault.wages TO STDOUT", "REFRESH TABLE vault.wages"):
            await node.run(f"{mode}; {script}")
        for start in _EXPORTS:
            await node.run(f"{mode}; {next(script for _, script in STATEMENTS if script.startswith(start))}")
