"""Renders a fragment as SQL text for DataFusion.

Start with `relations.py` for operators, then `expressions.py` and `aggregates.py`. `context.py` has the state that they
share. The other modules each render one kind of expression or operator, or work around particular behaviours of
DataFusion, such as eager evaluation of conditions and joins that cannot be cancelled.

DataFusion cannot be interrupted while it plans, so the SQL avoids whatever makes planning slow or fatal:

- Its planning takes about the fourth power of a query's depth. Deep SQL is cut into *stages* above groups, sorted
  windows, top-k sorts and joins that multiply no rows and that no LIMIT may end early. Each runs as a query of its own,
  and its rows are kept in memory or in a file (``stages``).
- Each window with another order is a nested SELECT that sorts all columns. From ``SEPARATE_WINDOWS_MIN`` orders on,
  each is a query over one stage, and its result is attached as a column.
- Its PostgreSQL dialect parses each function argument twice. We use its generic dialect.
- Its parser backtracks once it reaches its recursion limit. We refuse SQL deeper than ``RENDERED_NESTING_MAX`` first.
- Its planner takes about 33 KiB of stack for each nested SELECT, and an overflow ends the process. A node gives the
  Python threads that call it a stack of ``THREAD_STACK_BYTES``, whatever ``ulimit -s`` is.
- It walks the operands of nested casts and CASEs repeatedly to find their type and nullability. Every few levels an
  expression is wrapped in a barrier, a CASE on ``random()`` that ends these walks.
- It copies a column's expression into a filter, through any number of projections. A column that would expand too far
  is given a barrier. Our optimizer does not push such a filter either.
"""
