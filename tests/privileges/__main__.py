"""``python -m tests.privileges`` checks that each statement has an effect if it is allowed, then random users."""

from __future__ import annotations

import argparse
import math
import sys
import time

import trio

from cratepy.model.catalog.names import SUPERUSER
from tests.nightly.progress import report_progress
from tests.privileges import planted
from tests.privileges.checking import check_catalog_functions, check_statements, check_system_tables, find_leaks
from tests.privileges.node import start_node
from tests.privileges.statements import STATEMENTS
from tests.privileges.users import FIXED_USERS, User, draw_user

_FIXED_USERS = (*FIXED_USERS, *planted.BLIND_USERS)
#: Even for the superuser these leave no trace in the cluster state, in rows or in the reply.
_WITHOUT_TRACE = (
    "REFRESH",
    "OPTIMIZE",
    "ANALYZE",
    "EXPLAIN",
    "ALTER RECEIVER",
    "ALTER CLUSTER REROUTE",
    "ALTER CLUSTER GC",
    "IMPORT",
    "RESTORE SNAPSHOT store.everything USERMANAGEMENT",
    "SELECT * FROM blob",
    "SELECT * FROM read_json",
)


async def _check_user(user: User) -> list[str]:
    async with start_node() as node:
        await node.run(user.write_script())
        checks = (check_system_tables, check_catalog_functions, check_statements)
        faults = [fault for check in checks for fault in await check(node, user)]
    async with start_node(planted.SETUP) as node:
        return faults + await planted.check_secrets(node, user)


async def _check_trace(script: str) -> list[str]:
    """Report a script that has no effect even for the superuser, and so proves nothing about privileges."""
    async with start_node() as node:
        state, data = node.read_state(), await node.read_data()
        reply = await node.attempt(script, SUPERUSER)
        has_read = "ERROR" not in reply and find_leaks(User("guest"), script, reply)
        if has_read or node.read_state() != state or await node.read_data() != data:
            return []
        return [f"{script}: does nothing for the superuser: {reply}"]


async def _run(seeds: range, *, checks_traces: bool, deadline: float) -> int:
    scripts = [script for needs, script in STATEMENTS if checks_traces and needs]
    faults = random_users = 0
    for script in scripts:
        if not script.startswith(_WITHOUT_TRACE):
            faults += _report(await _check_trace(script))
    for user in _FIXED_USERS:
        faults += _report(await _check_user(user))
    for seed in seeds:
        faults += _report(await _check_user(draw_user(seed)))
        random_users += 1
        if time.monotonic() > deadline:
            break
    report_progress(random_users, "random users")
    print(f"{len(_FIXED_USERS)} fixed and {random_users} random users, {len(STATEMENTS)} statements, {faults} faults")
    return 1 if faults else 0


def _report(faults: list[str]) -> int:
    """Print the faults, and return their number."""
    for fault in faults:
        print(fault, flush=True)
    return len(faults)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.privileges", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="of the first random user; each has its own")
    parser.add_argument("--users", type=int, default=200)
    parser.add_argument("--seconds", type=float, default=math.inf, help="draw no further user after this time")
    parser.add_argument("--users-only", action="store_true", help="do not run the statements as the superuser")
    options = parser.parse_args()
    seeds = range(options.seed, options.seed + options.users)
    deadline = time.monotonic() + options.seconds
    return trio.run(lambda: _run(seeds, checks_traces=not options.users_only, deadline=deadline))


if __name__ == "__main__":
    sys.exit(main())
