"""Lists the settings of all scopes for ``cratepy config`` and the reference page."""

from __future__ import annotations

import textwrap
from typing import Final

from cratepy.model.settings.cluster_settings import CLUSTER_PREFIXES, CLUSTER_SETTINGS
from cratepy.model.settings.declarations import Setting
from cratepy.model.settings.node_settings import NODE_SETTINGS
from cratepy.model.settings.session_settings import SETTINGS, SILENT_SETTINGS
from cratepy.model.settings.table_settings import TABLE_PREFIXES, TABLE_SETTINGS

COLUMNS: Final = ("scope", "name", "type", "default", "unit", "description")
#: Longer lists of choices continue on further lines, because one of them would widen the column for all settings.
_TYPE_WIDTH: Final = 24
_UNITS: Final = {
    "time": "ms, s, m, h, d",
    "interval": "ms, s, min, h",
    "size": "b, kb, mb, gb",
    "share": "%, or a size",
}


def all_settings() -> list[Setting]:
    """Return the settings that a user can set, ordered by scope and name."""
    found = [
        *(setting.declaration for setting in NODE_SETTINGS.values()),
        *TABLE_SETTINGS.values(),
        *TABLE_PREFIXES.values(),
        *CLUSTER_PREFIXES.values(),
        *(
            setting
            for setting in (*CLUSTER_SETTINGS.values(), *SETTINGS, *SILENT_SETTINGS.values())
            if not setting.is_read_only
        ),
    ]
    return sorted(found, key=lambda setting: (setting.scope, setting.name))


def format_setting(setting: Setting) -> tuple[str, ...]:
    """Return the texts of a setting's row, in the order of ``COLUMNS``."""
    kind = setting.type if isinstance(setting.type, str) else ", ".join(setting.type)
    description = setting.description if setting.has_effect else f"(no effect) {setting.description}"
    return setting.scope, setting.name, kind, setting.default or "", _UNITS.get(kind, ""), description


def format_for_terminal(setting: Setting) -> tuple[str, ...]:
    """Return the texts of a setting's row, with a long list of choices broken into lines."""
    scope, name, kind, *rest = format_setting(setting)
    return scope, name, textwrap.fill(kind, _TYPE_WIDTH, break_long_words=False, break_on_hyphens=False), *rest
