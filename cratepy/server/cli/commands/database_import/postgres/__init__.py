"""PostgreSQL as the source of an import. Its rows travel through foreign tables, and not through this process.

``catalog`` reads what the database has, ``move`` creates it, and ``rows`` copies and compares the rows.
"""
