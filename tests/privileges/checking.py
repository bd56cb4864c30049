"""Runs statements as users who lack a privilege, and reports each change and each leak as a line of text."""

from __future__ import annotations

import re
from collections.abc import Iterator

from cratepy.functions.catalog import pg_functions
from cratepy.functions.signatures import substitute
from cratepy.model.catalog.catalog_objects import ForeignTable, user_type
from cratepy.model.catalog.oids import PRIMARY_KEY_INDEX_OFFSET, constraint_oid, schema_oid
from cratepy.model.catalog.system_tables import system_tables
from cratepy.model.cluster.state import ClusterState
from cratepy.statements.session.session import Session
from cratepy.types.data_types import TEXT
from cratepy.types.registry import type_oid
from tests.privileges.node import LocalNode
from tests.privileges.statements import PROTECTED, STATEMENTS
from tests.privileges.users import User

#: AL shows other users' statements and errors in these tables, and those name tables.
STATEMENT_LOGS = (
    "sys.jobs",
    "sys.jobs_log",
    "sys.operations_log",
    "sys.sessions",
    "pg_catalog.pg_stat_activity",
    "pg_catalog.pg_stat_statements",
)


def find_leaks(user: User, script: str, reply: str) -> list[str]:
    """Return the words of a reply that belong to a hidden object and that the statement did not contain."""
    hidden = [name.rpartition(".")[2] for name in PROTECTED if not user.sees(name)]
    for table in ("wages", "shifts"):
        hidden += [] if user.may("DQL", f"vault.{table}") else [f"{table}_value"]
    words = set(re.findall(r"\w+", reply)) - set(re.findall(r"\w+", script))
    return sorted(word for word in words if any(name in word for name in hidden))


async def check_statements(node: LocalNode, user: User, session: Session | None = None) -> list[str]:
    """Run each statement for which the user lacks a privilege, in new sessions or in the given one.

    Return the faults. Stop at the first change of the cluster state, which invalidates later checks.
    """
    state, data, faults = node.read_state(), await node.read_data(), []
    scripts = [script for needs, script in STATEMENTS if not needs or user.lacks(needs)]
    for script in scripts:
        reply = await node.attempt(script, session or user.name)
        if (leaks := find_leaks(user, script, reply)) or "XX000" in reply:
            faults.append(f"{user.name}: {script}: shows {leaks} in {reply[:300]}")
        if node.read_state() != state:
            return [*faults, f"{user.name}: {script}: changes the cluster state"]
    # No statement undoes another one's change of rows, so one comparison is enough.
    changed = [f"{name} to {rows}" for name, rows in (await node.read_data()).items() if rows != data[name]]
    return faults + [f"{user.name}: a statement changes {change}" for change in changed]


async def check_system_tables(node: LocalNode, user: User) -> list[str]:
    """Read every system table, and return the leaks.

    Run this before the user's own statements put names in the logs.
    """
    faults = []
    for name in map(str, system_tables()):
        if name not in STATEMENT_LOGS or not user.may("AL"):
            reply = await node.attempt(f"SELECT * FROM {name}", user.name)
            if leaks := find_leaks(user, "", reply):
                faults.append(f"{user.name}: {name} shows {leaks}")
    return faults


async def check_catalog_functions(node: LocalNode, user: User) -> list[str]:
    """Check that each catalog function answers for a hidden object as for one that does not exist.

    Return the faults.
    """
    hidden = [(name, oid) for name, oid in _list_oids(node.cluster.state) if not user.sees(name)]
    faults = []
    for call, takes_name in _list_calls():
        missing = "nowhere.nothing" if takes_name else "999999"
        expected = (await node.attempt(call.format(missing), user.name)).replace(missing, "?")
        for value in dict.fromkeys(name if takes_name else str(oid) for name, oid in hidden):
            reply = await node.attempt(call.format(value), user.name)
            is_unknown_schema = "SchemaUnknown" in expected and "SchemaUnknown" in reply  # It repeats half the name.
            if reply.replace(value, "?") != expected and not is_unknown_schema:
                faults.append(f"{user.name}: {call.format(value)}: {reply}, not {expected}")
    return faults


def _list_oids(state: ClusterState) -> list[tuple[str, int]]:
    """Return the oids of the protected objects, and of their keys and constraints."""
    tables = [table.definition for table in state.tables.values() if table.definition.is_relation]
    relations = (*tables, *state.views.values(), *state.sequences.values(), *state.objects_of_kind(ForeignTable))
    oids = [("vault", schema_oid("vault")), *((str(one.name), one.oid) for one in relations)]
    oids += [(str(user_type(kind).name), type_oid(kind)) for kind in state.user_types()]
    oids += [(str(table.name), table.oid + PRIMARY_KEY_INDEX_OFFSET) for table in tables]
    oids += [(str(table.name), constraint_oid(table.oid, check.name)) for table in tables for check in table.checks]
    return [(name, oid) for name, oid in oids if name in PROTECTED]


def _list_calls() -> Iterator[tuple[str, bool]]:
    """Yield queries with a placeholder for an object, and whether it takes a name rather than an oid."""
    for declaration in pg_functions.DECLARATIONS:
        for signature in declaration.signatures:
            match [substitute(declared, TEXT).kind for declared in signature.parameters]:
                case [first, *rest]:
                    others = "".join({"text": ", 'id'", "boolean": ", true"}.get(kind, ", 1") for kind in rest)
                    place = "'{}'" if first == "text" else f"{{}}::{first}"
                    yield f'SELECT "{declaration.name}"({place}{others}) AS answer', first == "text"
    for cast in ("regclass", "regtype", "regnamespace"):
        yield f"SELECT '{{}}'::{cast} AS answer", True
    yield "SELECT pg_table_size({}) AS answer", False
    yield "SELECT has_table_privilege('victim', '{}', 'SELECT') AS answer", True
