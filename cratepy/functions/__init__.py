"""Declares and implements the SQL functions and operators.

Each function has one declaration with its signatures, a Python implementation for single rows, and optionally an engine
SQL template or an Arrow kernel. Start with ``signatures.py`` (what a declaration holds) and ``registry.py`` (how a call
is resolved). The functions themselves are in ``scalar/``, ``aggregate/`` and ``catalog/``. ``analysis/`` has the
full-text analyzers, and ``sandbox/`` runs user-defined functions.
"""
