"""Estimates row counts for the planner. Estimates affect only the speed of a query, never its result.

``estimates.py`` gives upper estimates that ignore filters, for choosing exchanges. ``cardinality.py`` applies
selectivities, for join ordering. ``size_hints.py`` attaches the results to operators for the engine.
"""
