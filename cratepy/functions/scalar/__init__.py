"""Scalar functions and operators, one module per subject.

A module lists its functions in ``DECLARATIONS`` and implements them for one row in Python. The ``*_kernels.py`` module
next to it has the vectorized Arrow versions. ``bitwise.py`` is a short example to start with. String functions are in
``text/`` and geospatial functions in ``geo/``.
"""
