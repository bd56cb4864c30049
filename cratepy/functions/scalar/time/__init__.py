"""PostgreSQL's functions for dates, times and intervals: time zones, templates and constructors.

Most computations here are written with operators that integers and NumPy arrays share. The row function and the kernel
of a SQL function therefore run the same code.
"""
