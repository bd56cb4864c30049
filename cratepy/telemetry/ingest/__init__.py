"""The HTTP endpoints to which agents send data, for tables that create and extend themselves.

``server.http.routes`` lists the endpoints, and each protocol has a module. A request passes these modules, which all
protocols share:

    endpoint ─► calls ─► forecast, trials ─► writer ─► tables, blocks ─► statements, merges
    statuses    memory   may it be deferred?           fit the table     INSERT in the user's session

``tuples.py`` is the shortcut for a few rows. See docs/architecture/telemetry.md.
"""
