"""Records the inverses of a transaction's DDL in the cluster state, and applies them.

Start at ``logs``. ``recording`` derives a step from two states, ``rollback`` takes steps back, and ``definitions`` does
both for the definition of one table. docs/architecture/transactions.md has the design.
"""
