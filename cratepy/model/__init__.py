"""Defines the data structures that the layers share: plans, catalog objects, the cluster state and settings.

``sql`` writes plans, ``execution`` runs them, ``cluster`` stores schemas and ``storage`` follows them. The structures
that they share live below all four, so that none of them imports another just for a definition. Everything here is
immutable and does no I/O. Structures that are sent between processes are ``msgspec.Struct`` (see
``docs/decisions/0001-structs.md``); the others are frozen dataclasses.

Start with ``plan/`` for expressions and plans, ``catalog/`` for tables and roles, ``cluster/`` for the cluster state
and the commands that change it, and ``settings/`` for cluster and session settings.
"""
