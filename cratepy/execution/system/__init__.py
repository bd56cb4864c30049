"""Produces the rows of the sys, information_schema and pg_catalog tables from the cluster state and this node's own
state.

Start with `tables.py`, which maps each table to its provider function, and `view.py`, which defines what a provider can
read. The other modules hold the providers, by subject.
"""
