"""Runs the life cycle of a node's shard copies: opens, refreshes, merges, scrubs and closes them. It also collects the
row counts, column statistics and node loads that the planner uses.

Start with ``lifecycle``, which follows the cluster state.
"""
