"""The functions of dates, times and intervals: fields, truncation, time zones, templates and constructors.

Start with ``datetimes.py``. Most computations here are written with operators that integers and NumPy arrays share. The
row function and the kernel of a SQL function therefore run the same code.
"""
