"""Collects the entries of the audit log on one node. :mod:`cratepy.statements.audit_writer` writes them to the table.

See docs/architecture/clients.md#the-audit-log.

No user's table can have the log's name. One rule in ``Access.may`` protects it: the only permission is DQL, and only a
grant on the table itself gives that. The settings ``audit.*``, limits on shards and rollups could get around
privileges, so each has a rule too.

The session records a change, because it knows the client, and one statement may be several jobs. A refusal is recorded
where it becomes a reply, so that a new route cannot miss it. Entries wait in a bounded queue, and have their ids from
the start, so that any write can be repeated.
"""
