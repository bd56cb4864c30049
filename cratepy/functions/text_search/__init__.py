"""Implements PostgreSQL's text search and its extension pg_trgm. See docs/architecture/search.md#tsvector."""
