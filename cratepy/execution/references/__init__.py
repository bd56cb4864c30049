"""Enforces foreign keys: checks the rows that statements have written, and runs the actions of the keys.

Start with `checker.py`. docs/architecture/transactions.md explains the design.
"""
