"""Implements the expressions and operators of :mod:`cratepy.execution.rows.array_executor` with NumPy.

Each ``compile_`` function decides what it can from the plan alone, and returns a function of the rows. Both raise
NeedsEngine for what they cannot compute.
"""
