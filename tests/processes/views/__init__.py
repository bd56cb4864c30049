"""Tests views, materialized views and rollups."""
