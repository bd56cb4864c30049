"""Arithmetic, the mathematical functions, and the templates by which numbers are written and read.

Doubles follow IEEE 754 and Java's Math, and numerics have 34 digits (``decimal_math.py``).
"""
