"""Parses SQL text into syntax trees. No names or types are resolved here.

Start with ``parser.py``, the entry point. ``tokens.py`` has the cursor that the recursive-descent rules in ``grammar/``
read from. ``tree.py`` and ``statement_tree.py`` define the nodes, and ``literal_rows.py`` is a fast path for long
VALUES lists.
"""
