"""Measures the small reads and writes of an application, on tables that keep changing, beside PostgreSQL."""
