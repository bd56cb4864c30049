"""String functions, formatting, LIKE and regular expressions.

Positions count code points and start at 1. CrateDB counts UTF-16 units, but here a character outside the basic plane is
one character, as in PostgreSQL. A NULL argument gives NULL unless the declaration has ``takes_null``, as concat does.

Start with ``strings.py``. ``patterns.py`` compiles and matches regular expressions, and the ``*_kernels.py`` modules
have the vectorized versions.
"""
