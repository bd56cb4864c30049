"""Defines the steps of a lookup join that stand between its queries. Only the handler node runs them.

A ``slot`` is that of a query's kept rows. A ``value_slot`` is that of the SubqueryValue by which later queries read
what the step has computed.
"""

from __future__ import annotations

import msgspec

from cratepy.model.plan.expressions import Expression


class KeyList(msgspec.Struct, frozen=True, tag_field="$", tag="keys", kw_only=True):
    """Lists the distinct values of one column of kept rows. The lookups are given up if there are too many."""

    value_slot: int
    slot: int
    source: str
    keys_max: int
    #: True if a NULL has partners too. ``= ANY`` cannot find those, so the lookups are then given up.
    matches_null: bool = False


class PageStart(msgspec.Struct, frozen=True, tag_field="$", tag="page", kw_only=True):
    """Sets how many of an input's first rows are read. The lookups are given up if that is NULL or too many."""

    value_slot: int
    count: Expression


class PageEnd(msgspec.Struct, frozen=True, tag_field="$", tag="round", kw_only=True):
    """Repeats the steps after a PageStart with more rows, until the page is full or its input has no more."""

    value_slot: int
    input_slot: int
    page_slot: int
    count: Expression


LookupStep = KeyList | PageStart | PageEnd
