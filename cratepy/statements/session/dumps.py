"""Adapts the statements of a session that serves pg_dump or restores a dump (the setting ``dump_mode``)."""

from __future__ import annotations

from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.dump_hints import NO_OWNERS
from cratepy.model.cluster.commands import CreateView
from cratepy.model.plan.plans import CommandPlan, CreateMaterializedViewPlan, Plan


def warn_of_losses(notices: tuple[str, ...]) -> tuple[str, ...]:
    """Turn the notices of a restored statement into warnings, because a dump tells the server to send no notices.

    The notice about owners stays one. It would come for every object, and hide the others.
    """
    return tuple(notice if notice == NO_OWNERS else WarningText(notice) for notice in notices)


def creates_view(plan: Plan) -> bool:
    """Return True for CREATE VIEW and CREATE MATERIALIZED VIEW."""
    if isinstance(plan, CommandPlan):
        return isinstance(plan.command, CreateView)
    return isinstance(plan, CreateMaterializedViewPlan)


def describe_default_owner(user: str) -> str:
    """Return the warning for the first view of a restore. The node cannot know yet whether OWNER TO will follow."""
    return f"If the restore sets no owners, as with --no-owner, its views read whatever '{user}' may read"
