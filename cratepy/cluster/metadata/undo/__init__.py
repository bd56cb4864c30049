"""Records the inverses of a transaction's DDL in the cluster state, and applies them.

Start at ``logs``. ``recording`` derives a step from two states, ``rollback`` takes steps back, and ``definitions`` does
both for the definition of one table. docs/architecture/transactions.md has the design.

A log without rows commits by being removed. With rows, it is a participant of the commit table: the handler node
prepares it on the master after it has its ticket, and stores a part for it. To end an abandoned log, the master
*closes* it, so that it cannot be prepared again, and asks for that part, which outdates the ticket. It then forgets or
undoes the log. The part is kept for as long as the log exists. A new transaction waits for abandoned logs, so that a
client can repeat its migration at once. Scanning for the rows of others at the undo would race with them, and would
make the master wait for shards.
"""
