"""Starts a node that knows only the order of sorts, and never widens the columns of a recursive query.

Use it as the ``prefix`` of a node: ``python -m tests.fuzz.large.order_mutants python -m cratepy start …``.
"""

from __future__ import annotations

import runpy
import sys
from unittest import mock

from cratepy.model.plan.relations import Relation
from cratepy.plan_analysis.row_order import OrderColumns, OrderedRows, is_sorted
from cratepy.sql.analyze.query import recursion

_expose = OrderColumns.expose


def _expose_only_sorts(orders: OrderColumns, relation: Relation) -> OrderedRows:
    return _expose(orders, relation) if is_sorted(relation) else OrderedRows(relation)


if __name__ == "__main__":
    mock.patch.object(OrderColumns, "expose", _expose_only_sorts).start()
    mock.patch.object(recursion, "_widen", lambda _context, kind, _value: kind).start()
    sys.argv = sys.argv[sys.argv.index("cratepy") :]
    runpy.run_module("cratepy", run_name="__main__")
