"""Warns about cluster and table settings that have no effect.

All of CrateDB's settings are accepted, so that scripts written for it run.
"""

from __future__ import annotations

from collections.abc import Mapping

from cratepy.model.catalog.schema import SettingValue
from cratepy.model.settings.cluster_settings import CLUSTER_PREFIXES, CLUSTER_SETTINGS
from cratepy.model.settings.table_settings import TABLE_PREFIXES, TABLE_SETTINGS


def find_no_effect_warnings(given: Mapping[str, SettingValue], *, of_cluster: bool) -> tuple[str, ...]:
    """Return a warning for each given setting that has no effect and is set to a value other than its default.

    An undeclared setting gets a warning too, unless it has a known prefix. ``of_cluster`` selects cluster settings
    instead of table settings.
    """
    declared, prefixes = (CLUSTER_SETTINGS, CLUSTER_PREFIXES) if of_cluster else (TABLE_SETTINGS, TABLE_PREFIXES)

    def is_ignored(name: str, value: SettingValue) -> bool:
        if (setting := declared.get(name)) is None:
            return not name.startswith(tuple(prefixes))
        written = f"{value}ms" if setting.type == "time" else value
        return not setting.has_effect and written != setting.default_value

    return tuple(
        f'Setting "{name}" has no effect in this version'
        for name, value in given.items()
        if value is not None and is_ignored(name, value)
    )
