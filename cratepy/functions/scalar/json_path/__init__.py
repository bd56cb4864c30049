"""Implements the SQL/JSON path language and the ``jsonb_path_`` functions (PostgreSQL's manual, section 9.16.2)."""
