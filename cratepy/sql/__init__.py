"""Compiles SQL text into plans for a given cluster state. The compiler is pure and synchronous, and does no I/O.

Start with ``compiler.py``, which runs the three stages: ``parse/`` builds a syntax tree, ``analyze/`` resolves names
and types, and ``plan/`` optimizes and distributes the result. ``dialects/`` translates statements from other SQL
dialects.
"""
