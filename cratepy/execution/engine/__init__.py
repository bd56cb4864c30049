"""The vectorized local query engine: renders a fragment as SQL over named inputs, runs it in DataFusion, and can cancel
it promptly.

Start with `engine.py`. It binds the inputs (`inputs.py`), rewrites the plan (`rewrite/`, `window/`), renders it as SQL
(`rendering/`), takes a DataFusion session (`sessions.py`) and streams the result (`stream.py`). `kernels.py` wraps our
own functions as DataFusion UDFs.

Check these workarounds when you upgrade DataFusion, or when the rendered SQL looks needlessly odd. Each gives
DataFusion's behaviour, and then our answer.

- Integers wrap around on overflow, also in ``sum(bigint)``. We use checked Arrow kernels. 32-bit arithmetic runs in 64
  bits and is narrowed with a check. Sums add the halves of each value separately, and combine them as decimals.
- It discards the order of a subquery. The renderer carries the sort outwards to the SELECT that needs it.
- It drops the sort of a subquery that has OFFSET without LIMIT. A window numbers the rows, and a filter tests the
  number. A huge LIMIT would keep the sort too, but it could not spill.
- It cannot decorrelate every subquery. We decorrelate all of them ourselves (``rewrite.decorrelate``,
  ``plan_analysis.dependent_join``).
- It pushes a volatile condition below groups, windows and joins. A filter's condition is computed as a column, and a
  join's names both sides (``rewrite.volatile_conditions``).
- It treats two volatile columns with the same text as equal, and sorts by either. Each gets a barrier with a number of
  its own.
- It computes a narrow select list before a filter, or before a sort with a limit, if the list repeats their columns.
  Below an expression that can fail, those columns pass through ``opaque``.
- It tests all pairs of a join on a range. Kernels search a sorted side.
- It has no ASOF join. A kernel searches an index of the right side, or windows run over both sides if that does not
  fit, because their sorts can spill (``rewrite.asof_joins``).
- It keeps only the message of a kernel's exception. Kernels record their error in the fragment's ``FragmentStatus``.
- It does not yield in joins that multiply rows, or in ``generate_series``. We add checks that raise on cancellation,
  and give it spare threads.
- It moves a filter in front of an inner join's condition, and skips the rest if no pair passes. The cancellation check
  is written as the innermost filter.
- Hash joins do not spill. When memory runs out, the fragment is rerun with sort-merge joins, and then fails with
  CircuitBreaking.
- It refuses to sort a union by a column that is constant in one branch. ``repartition_sorts`` is off for fragments with
  a set operation.
- It treats a union of sorted branches with constants as sorted by both. ``opaque`` hides the branches' columns.
- It pushes a constant condition below ``SELECT count(*)``, and then counts no rows. A LIMIT of one row separates them.
- It does not sort or group by a column that was constant before an outer join added NULLs. Above the join, columns that
  become keys are wrapped in a CASE with a ``random()`` that is never evaluated.
- It treats a subquery's grouping keys as unique after a join and a second grouping, and groups by them alone. The keys
  pass through ``opaque``.
- It treats a CASE over columns as a constant in an IN list. Such items are compared one by one.
- It names an aggregate of constants by their value, and refuses two with the same name. The constants are wrapped in
  ``greatest`` and ``least``.
- When it answers from statistics, it confuses an aggregate with another one anywhere below it. A cross join with one
  row separates them.
- It loses the order of ``abs(abs(x))`` below a window function. Window keys are computed as columns below the window.
- It panics in a sort-merge semi or anti join on a NaN key. Whether a key is NaN is compared separately
  (``rewrite.keyed_operators``).
- It refuses the same window function twice, even if it is written differently. Equal windows are computed once.
- It sorts DISTINCT values only by an expression with the same text. The argument is rendered once.
- It cannot merge the partial results of an aggregate with two equal sort keys. Each key is a separate column below the
  aggregation.
- It removes NULLs from ``concat`` until no argument is left, and then fails. We render a chain of ``||``.
- It adds digits to a sum of decimals when it splits the sum into two steps, after the types are fixed. Decimals are
  summed in the widest decimal type.
- In a join on ``IS NOT DISTINCT FROM``, NULL equals NULL in all other equalities too. We join on equalities of
  ``coalesce(x, 0)`` and ``x IS NULL``.
- It sorts and hashes floats by their bits, so a negative NaN is the least value and −0.0 differs from 0.0. Operators
  compare keys that have one zero and one NaN.
- It hashes intervals by their fields and ``jsonb`` by its text, so ``24 hours`` differs from ``1 day``. Operators
  compare keys there too (``functions.scalar.comparison_keys``). Rows are not partitioned between nodes by such values.
- It moves a window frame by subtracting, which leaves NaN and rounding errors behind. It miscounts ``lead … IGNORE
  NULLS``, and accepts only constant offsets. A second stage computes these functions with NumPy, for all partitions at
  once (``window.window_stages``).
- A grouped ``min`` or ``max`` of floats starts at the largest finite number, and the last NaN wins. It gets only finite
  numbers. Infinities and NaN are aggregated separately.
- It evaluates a merge join's condition on the wrong columns if one is projected away directly above it. It also fails
  on NULLs in columns that had none. A filter above the join names all columns, and computed columns are made nullable.
- A task that a finished hash table wakes stays on the thread that built the table (tokio's LIFO slot). Fragments with
  joins get two partitions per thread.
- It has one hash table of groups per partition, which outgrows the CPU cache. We use at least eight partitions if the
  planner expects more than 131,072 groups (``layout``).
- It ends a ``RANGE … AND n PRECEDING`` frame before later batches bring the peers of a NULL or NaN key. Such rows use a
  second window that ends at CURRENT ROW.
- It accepts any LIKE pattern, fails on ``0 ^ -1``, and counts ``nth_value(x, -1)`` from the end. We validate the
  pattern first, use Arrow's power function, and return NULL.
"""
