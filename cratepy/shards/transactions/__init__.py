"""Runs transactions across shards and nodes. docs/architecture/transactions.md describes the protocol.

On the client's node, `handler` keeps a transaction's state, `commit` commits it, `lock_waits` asks for locks, `waiting`
limits those waits, and `deadlocks` finds their cycles. On the nodes of its primaries, `participant` keeps its drafts,
`lock_queues` and `lock_lines` grant locks, `pins` gives statements their views, and `recovery` ends what a failure has
left open. `commit_table` decides, and `service` wires them together.

`barriers`, `draining`, `evictions` and `commit_pauses` serve the work that moves, freezes or saves shards.
`advisory_locks` takes the advisory locks of sessions from the master's `advisory_keeper`.
"""
