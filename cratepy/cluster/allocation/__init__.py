"""Decides which node holds which shard copy, as pure functions of the cluster state.

Start with `allocation.py`, which assigns unassigned copies after every state change. `shard_copies.py` has the rules
for a single shard (primary promotion, the in-sync set), `deciders.py` says which nodes may hold a copy, and
`balance.py` chooses copies to relocate.
"""
