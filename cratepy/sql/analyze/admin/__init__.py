"""Analyzes administrative statements: roles, privileges, publications, snapshots, sessions and settings.

Each module handles one family of statements. `privileges.py` has the checks that precede the analysis of every
statement.
"""
