"""Finds the stored settings whose values their parsers refuse, which earlier versions and their snapshots can hold."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from cratepy.errors import CrateError
from cratepy.model.catalog.catalog_objects import ForeignServer
from cratepy.model.catalog.refresh_schedule import REFRESH_EVERY, refresh_interval_ms
from cratepy.model.catalog.retention import retention_policy
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.repositories import parse_repository_value
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.external import connection_options
from cratepy.model.settings.cluster_values import parse_stored_cluster_value
from cratepy.model.settings.session_values import is_valid_for_user
from cratepy.model.settings.table_values import read_table_value


def find_invalid_settings(visible: ClusterState, access: Access) -> list[str]:
    """Return the sorted names, each with its owner, of the invalid settings that a user may know of.

    ``visible`` is the state that this user may see. Values are left out, because some are secret.
    """
    found = {
        f"{name} of table {table.definition.name}"
        for table in visible.tables.values()
        for name in _find_in_table(table.definition)
    }
    is_administrator = access.may("AL")
    for role in visible.roles.values():
        if is_administrator or role.name == access.user:
            invalid = (name for name, value in role.settings.items() if not is_valid_for_user(name, value))
            found.update(f"{name} of user {role.name}" for name in invalid)
    if is_administrator:
        found.update(_find_in_cluster(visible))
    return sorted(found)


def _find_in_table(table: TableDefinition) -> Iterator[str]:
    for name, value in (*table.settings.items(), ("number_of_replicas", table.replicas)):
        if value is not None and read_table_value(name, value) is None:
            yield name
    if table.is_relation and _fails(partial(retention_policy, table)):
        yield "retention"
    if _fails(partial(refresh_interval_ms, table)):
        yield REFRESH_EVERY


def _find_in_cluster(state: ClusterState) -> Iterator[str]:
    """Yield the invalid settings of the cluster itself, and of the objects that only administrators see."""
    for name, value in (*state.settings_persistent.items(), *state.settings_transient.items()):
        if value is not None and parse_stored_cluster_value(name, value) is None:
            yield f"{name} of the cluster"
    for repository in state.repositories.values():
        for name, value in repository.settings.items():
            if _fails(partial(parse_repository_value, repository.type, name, value)):
                yield f"{name} of repository {repository.name}"
    for policy in state.snapshot_policies.values():
        if _fails(policy.options.validate):
            yield f"the options of snapshot policy {policy.name}"
    for server in state.objects_of_kind(ForeignServer):
        if _fails(partial(connection_options, server.options)):
            yield f"the options of server {server.name.name}"


def _fails(parse: Callable[[], object]) -> bool:
    try:
        parse()
    except CrateError:
        return True
    return False
