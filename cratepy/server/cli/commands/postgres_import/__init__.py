"""``cratepy import-postgres``: copies a PostgreSQL database through foreign tables.

``catalog`` reads what the database has, ``importing`` creates it, and ``rows`` copies and compares the rows. No row
passes through this process. docs/architecture/dumps.md explains the design.
"""
