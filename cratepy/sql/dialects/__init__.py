"""Translates statements from the SQL dialects of other databases into cratepy's SQL, using sqlglot.

Start at `translation.py`. `rewrites.py` covers differences in functions, and `quoting.py` checks that quoted text stays
quoted.
"""
