"""Turns an analyzed statement into a plan: logical optimization, choice of fast paths, distribution and EXPLAIN.

::

    AnalyzedStatement ─ subqueries ─ optimizer (rules) ─┬─ direct reads (by key, row count)
                                                        └─ distribution (phases, exchanges)

Start with ``planner.py``, then ``optimizer.py``. The rewrite rules are in ``rules/``, cardinality estimation is in
``cost/``, and ``distribute/`` cuts the optimized tree into phases on nodes.
"""
