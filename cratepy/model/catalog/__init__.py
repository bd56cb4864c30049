"""Defines the objects of the catalog: tables, columns, views, sequences, roles, and user-defined types and functions.

Start with ``schema.py``, which has the definition of a table. ``names.py`` has relation names, ``roles.py`` has
privileges, and ``system_tables.py`` has the schemas of the built-in tables.
"""
