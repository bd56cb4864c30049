"""Rewrites the joins that would test far more pairs of rows than they read or return.

Start at :mod:`cratepy.sql.plan.join_rules.rewriting`. See docs/architecture/compiler.md#join-rules.
"""
