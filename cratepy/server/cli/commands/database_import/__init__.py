"""``cratepy import-postgres`` and ``cratepy import-cratedb``: one importer with two sources.

``importing`` has the steps that all imports share. The packages ``postgres`` and ``cratedb`` each read their source's
catalog, and copy and compare its rows. docs/architecture/clients.md#dumps explains the design.

The source is left as it was. Each query of PostgreSQL has its own read-only transaction with SET LOCAL, and no named
statement, because a pool hands the session to the application next. If a rule of a table refuses the source's values,
that one rule is given up and listed. After an error, the command asks both databases whether they still answer, because
the kind of error cannot tell a bad value from an outage.

CrateDB's rows pass through the command as JSON, in which numbers keep their text. To resume, it skips each row as often
as the copy has its hash. Pages by ``_id`` are used only after a cursor has failed, because each sorts the table again.
CrateDB's views are compared by their rows, within a bound, because the same text can mean something else here. A view
that differs is still created, because the clock or a LIMIT can be the cause.
"""
