"""Statements in the SQL of other databases, translated into ours."""
