"""Defines typed expressions, relational operators and statement plans: the output of ``sql`` and the input of
``execution``.

Read ``expressions.py`` first, then ``relations.py`` (operators) and ``plans.py`` (one plan for each kind of statement).
"""
