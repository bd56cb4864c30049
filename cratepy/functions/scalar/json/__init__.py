"""The operators and functions of JSON, and the SQL/JSON path language (PostgreSQL's manual, section 9.16)."""
