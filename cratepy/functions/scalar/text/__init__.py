"""String functions, formatting, LIKE and regular expressions.

Start with ``strings.py``. ``patterns.py`` compiles and matches patterns, and the ``*_kernels.py`` modules have the
vectorized versions.
"""
