"""Functions that describe the catalog, the session and the server, such as ``pg_typeof`` and ``has_table_privilege``.

Most of them exist for PostgreSQL clients and tools. Start with ``pg_functions.py``.
"""
