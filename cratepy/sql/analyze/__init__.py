"""Semantic analysis: resolves the names and types of a parsed statement against the catalog.

The result is a frozen, typed statement for the planner; no later stage sees the syntax tree. Start at `analyzer.py`,
which dispatches on the kind of statement. `sql/analyzed_statements.py` defines the results. The sub-packages analyze
expressions (`expression`), queries (`query`), writes (`dml`), schema changes (`ddl`) and administrative statements
(`admin`).
"""
