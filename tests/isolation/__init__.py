"""Interleaves the blocks of several sessions, and compares their waits, errors and rows with PostgreSQL's."""
