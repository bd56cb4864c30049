"""Refreshes materialized views, on request and on their schedules, by running SQL statements as their owners.

The table of a rollup has hidden columns for the group keys and the partial aggregates, such as the sum and the count
behind an average. The visible columns and HAVING are computed when the view is read. A hidden column is named after a
digest of its expression.

Every bucket is also stored in the unit of the table's column, so that the rest of the code knows only one kind of time.
If a view has several buckets, the kinds that earlier versions know are preferred, so that an upgrade changes no view's
bucket. A variance stores its mean as an origin and an offset, because one double has too few digits.

A view never changes an answer. ``percentile`` therefore stays exact and cannot be merged across buckets, and a user who
wants a sketch asks for ``percentile_agg``. Summaries such as ``counter_agg`` are not partial aggregates either, because
they merge only if their periods are separate. A summary is an array of doubles to which new versions may only append,
so that earlier ones can read it.

An object, such as the labels of a series, is stored as its JSON text. An object column would have to follow every new
label, would count against the limit on columns, and would refuse conflicting values. A new label thus recomputes
nothing, but a filter by a key reads all texts in the time range. In earlier versions, a view that grouped by an object
was not a rollup. Such views are not converted, because their rows may be the only copy of expired hours. Check 120
names them.

The schedule cannot know that a query has become slow. A refresh therefore starts in a slot for short ones, and moves to
a slot for long ones after a few seconds. If none is free, it is stopped and waits (``upkeep.views.turns``).
"""
