"""The rewrite rules of the logical optimizer, with one module per subject.

``optimizer.RULES`` lists them in the order in which they run. Start with ``filters.py`` (predicate pushdown) and
``columns.py`` (column pruning). EXPLAIN VERBOSE prints the name of each rule's function.
"""
