"""Defines the record that declares one setting.

The node settings are declared in ``config.py``, and those of the cluster, tables and sessions in ``model/settings/``.
Validation, the warnings about settings without effect, ``cratepy config`` and the reference page all use these records.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from cratepy.support.records import dataclass

STATS_ENABLED: Final = "stats.enabled"
STATEMENTS_ENABLED: Final = "stats.statements_enabled"
JOBS_LOG_SIZE: Final = "stats.jobs_log_size"
JOBS_LOG_EXPIRATION: Final = "stats.jobs_log_expiration"
JOBS_LOG_FILTER: Final = "stats.jobs_log_filter"
JOBS_LOG_PERSISTENT_FILTER: Final = "stats.jobs_log_persistent_filter"
#: A node's configuration may give these cluster settings other defaults. They are named here because the configuration
#: is read before Arrow may be imported.
JOBS_LOG_SETTINGS: Final = (
    STATS_ENABLED,
    STATEMENTS_ENABLED,
    JOBS_LOG_SIZE,
    JOBS_LOG_EXPIRATION,
    JOBS_LOG_FILTER,
    JOBS_LOG_PERSISTENT_FILTER,
)


class SettingScope(StrEnum):
    """What a setting applies to, which also determines how it is set."""

    NODE = "node"
    CLUSTER = "cluster"
    TABLE = "table"
    SESSION = "session"


@dataclass(frozen=True, slots=True)
class Setting:
    """The declaration of a setting. A name that ends in ``.*`` stands for all names with that prefix."""

    scope: SettingScope
    name: str
    #: The kind of value, such as boolean, integer, time or size, or else the keywords that are allowed.
    type: str | tuple[str, ...]
    #: The default as a user would write it, or None if the setting is unset by default.
    default: str | None
    #: One or two sentences that say what the setting does.
    description: str
    #: The smallest value of an integer or a duration, and the largest of an integer.
    minimum: int | None = None
    maximum: int | None = None
    #: True if SET, SET GLOBAL or ALTER TABLE may not change the setting.
    is_read_only: bool = False
    #: False if the setting is accepted only so that scripts and clients written for CrateDB or PostgreSQL run.
    has_effect: bool = True

    @property
    def keywords(self) -> tuple[str, ...]:
        """The allowed keywords, which are none if the setting takes another kind of value."""
        return () if isinstance(self.type, str) else self.type

    @property
    def default_value(self) -> bool | int | float | str | None:
        """The default as a boolean or a number if it is one, otherwise as text, or None if there is no default."""
        if self.default is None:
            return None
        if self.type == "boolean":
            return self.default == "true"
        if self.type == "integer" or (self.type == "size" and self.default.isdigit()):
            return int(self.default)
        return float(self.default) if self.type == "number" else self.default
