"""Aggregate and window functions.

Start with ``aggregates.py``, which declares them. ``collectors.py`` has the Python reference implementations,
``array_collectors.py`` the vectorized ones, and ``partial.py`` splits an aggregate into a partial and a final step.
"""
