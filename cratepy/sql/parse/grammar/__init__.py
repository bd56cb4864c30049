"""The recursive-descent grammar. Each ``parse_…`` function consumes tokens from a cursor and returns a syntax tree
node.

Start with ``statements.py``, which dispatches on a statement's first words. ``queries.py`` and ``expressions.py`` are
the core; each other module covers one family of statements or clauses.
"""
