"""Runs the tests that are closest to what has changed, as many as fit into a short time: ``make test-changed``.

``changes`` asks git what has changed, ``relevance`` ranks the files of tests by their distance from that, and
``budget`` takes them in that order. ``sql_functions`` finds the SQL functions that a change affects.
"""
