"""Validates table settings and cluster settings in a statement. ``model.settings`` has the parsers of their values.

Names and error messages are CrateDB's (docs: sql/statements/create-table "WITH", config/cluster).
"""

from __future__ import annotations

import re
from typing import Any, Final

from cratepy.errors import SQLParseError, UnsupportedFeature, suggest_name
from cratepy.model.catalog.schema import SettingValue, TableDefinition
from cratepy.model.catalog.sort_keys import SORT_KEY
from cratepy.model.settings.cluster_settings import CLUSTER_SETTINGS
from cratepy.model.settings.cluster_values import WILDCARD_CLUSTER_SETTINGS
from cratepy.model.settings.table_settings import TABLE_SETTINGS
from cratepy.model.settings.table_values import parse_table_value
from cratepy.model.settings.values import boolean_value, integer_value
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.parse import tree
from cratepy.sql.parse.other_systems import find_setting_hint

_POSTGRES_STORAGE = re.compile(r"fillfactor|parallel_workers|(?:toast[._]|(?:log_)?autovacuum_|vacuum_).*")
_ALLOCATION: Final = re.compile(r"routing\.allocation\.(include|require|exclude)\.[\w.-]+\Z")


def table_settings(context: Context, written: tuple[tuple[str, tree.Node], ...]) -> dict[str, SettingValue]:
    """Validate the settings of CREATE TABLE … WITH or ALTER TABLE … SET, and return them in canonical form."""
    skipped = [name for name, _ in written if _POSTGRES_STORAGE.fullmatch(name)]
    context.notices += (f"{name} has no effect: it is about PostgreSQL's storage" for name in skipped)
    if any(name == SORT_KEY for name, _ in written):
        context.require('The setting "{}"', SORT_KEY)
    return {
        name: table_setting(name, evaluate_constant(context, node)) for name, node in written if name not in skipped
    }


def table_setting(name: str, value: Any) -> SettingValue:
    """Validate the name and the value of one table setting, and return the value in canonical form."""
    check_table_setting_name(name)
    return parse_table_value(name, value)


def check_changeable(name: str, definition: TableDefinition) -> None:
    """Raise SQLParseError if ALTER TABLE may not change the setting."""
    if name in TABLE_SETTINGS and TABLE_SETTINGS[name].is_read_only:
        raise SQLParseError(f"Can't update non dynamic settings [[{name}]] for open indices [{definition.uuid}]")


def check_table_setting_name(name: str) -> None:
    """Raise SQLParseError unless the name is a table setting or an allocation filter."""
    if name not in TABLE_SETTINGS and not _ALLOCATION.match(name):
        hint = find_setting_hint(name)
        suggestion = suggest_name(name, TABLE_SETTINGS) if hint is None else f". {hint}"
        raise SQLParseError(f'Invalid property "{name}" passed to [ALTER | CREATE] TABLE statement{suggestion}')


def optimize_option(name: str, value: Any) -> SettingValue:
    """Validate an option of OPTIMIZE TABLE, and return its value.

    ``max_num_segments = -1`` gives None, which leaves the number to the merge policy.
    """
    match name:
        case "max_num_segments":
            number = integer_value(name, value)
            if number == 0 or number < -1:
                raise SQLParseError(f"Failed to parse value [{value}] for setting [{name}] must be >= 1")
            return number if number > 0 else None
        case "only_expunge_deletes" | "flush" | "upgrade_segments":
            return boolean_value(value)
        case _:
            raise SQLParseError(f"Setting '{name}' is not supported")


def check_cluster_setting(name: str) -> None:
    """Raise SQLParseError or UnsupportedFeature unless the name is a cluster setting that can be changed at runtime.

    A prefix of such settings is accepted too, as in ``RESET GLOBAL stats``.
    """
    if WILDCARD_CLUSTER_SETTINGS.match(name):
        return
    known = CLUSTER_SETTINGS.get(name)
    if known is None and not expand_setting_prefix(name):
        raise SQLParseError(f"Setting '{name}' is not supported{suggest_name(name, CLUSTER_SETTINGS)}")
    if known is not None and known.is_read_only:
        raise UnsupportedFeature(f"Setting '{name}' cannot be set/reset at runtime")


def expand_setting_prefix(name: str) -> tuple[str, ...]:
    """Return the name itself if it is a cluster setting, and otherwise all dynamic settings with that prefix."""
    if name in CLUSTER_SETTINGS or WILDCARD_CLUSTER_SETTINGS.match(name):
        return (name,)
    return tuple(
        sorted(
            known.name
            for known in CLUSTER_SETTINGS.values()
            if not known.is_read_only and known.name.startswith(f"{name}.")
        )
    )
