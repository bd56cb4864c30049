"""Implements PostgreSQL's text search and its extension pg_trgm. See docs/architecture/search.md#tsvector.

The tokens follow PostgreSQL's rules, because Unicode's word boundaries would keep ``l'eau`` whole and would not skip
HTML, so programs would find other rows.
"""
