"""Analyzes statements that change the schema, and turns most of them into commands for the master.

Start at `dispatch.py`. CREATE TABLE is in `table_definitions.py`, and ALTER TABLE starts in `alter_tables.py`.
"""
