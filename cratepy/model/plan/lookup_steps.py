"""Defines the steps of a lookup join that stand between its queries. Only the handler node runs them.

A lookup join runs a small input first, and reads another table by the keys that it has found. For
``orders JOIN lines ON order_id = orders.id WHERE customer = 7``, the first query reads the orders, a ``KeyList``
collects their ids, and the next query reads the lines with ``order_id = ANY(ids)``. If the lookups are *given up*, the
query runs as an ordinary join. ``sql.plan.lookups`` plans the steps, and ``execution.distributed.key_inputs`` runs
them.

A ``slot`` is the number under which the handler node keeps the rows of a query. A ``value_slot`` is the number of the
SubqueryValue by which later queries read what the step has computed.

The *handler node* is the one to which the client is connected. A *page* is the rows that a LIMIT asks for. To fill it,
the join reads only the first rows of an input, and reads more in a further *round* if too few of them find partners.
"""

from __future__ import annotations

import msgspec

from cratepy.model.plan.expressions import Expression


class KeyList(msgspec.Struct, frozen=True, tag_field="$", tag="keys", kw_only=True):
    """Lists the distinct values of one column of kept rows. The lookups are given up if there are too many."""

    value_slot: int
    slot: int
    #: The name of the column among the rows in ``slot``.
    source: str
    keys_max: int
    #: True if a NULL has partners too. ``= ANY`` cannot find those, so the lookups are then given up.
    matches_null: bool = False


class PageStart(msgspec.Struct, frozen=True, tag_field="$", tag="page", kw_only=True):
    """Sets how many of an input's first rows are read. The lookups are given up if that is NULL or too many."""

    value_slot: int
    count: Expression


class PageEnd(msgspec.Struct, frozen=True, tag_field="$", tag="round", kw_only=True):
    """Repeats the steps after a PageStart with more rows, until the page is full or its input has no more.

    It shares its ``value_slot`` with that PageStart. The slot holds the number of rows to read from the input.
    """

    value_slot: int
    #: The rows that the input gave in this round. If they are fewer than were asked for, it has no more.
    input_slot: int
    #: The joined rows of this round, and how many of them make a full page.
    page_slot: int
    count: Expression


LookupStep = KeyList | PageStart | PageEnd
