"""Tests for PostgreSQL features that CrateDB lacks, checked against PostgreSQL's own answers."""
