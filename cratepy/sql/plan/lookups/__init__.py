"""Plans the queries whose small inputs run first, and hand their keys to the reads of other tables.

``tracing`` finds the scans that a key may reach, and ``parts`` collects what runs first. ``sql.plan.key_leaves`` uses
both for the rows that a statement names by key, and ``joins`` for all others. ``pages`` makes an input small by
applying a LIMIT early, and ``sizes`` estimates what pays. See docs/architecture/queries.md#lookup-joins.
"""
