"""Scalar functions and operators, by subject.

A module lists its functions in ``DECLARATIONS`` and implements them for one row in Python. A ``*_kernels.py`` module
has vectorized Arrow versions. ``bitwise.py`` is a short example to start with.

The large subjects have folders: ``numbers/``, ``text/``, ``time/``, ``arrays/``, ``json/``, ``binary/`` and ``geo/``. A
function is filed by what it does, whether it comes from CrateDB or from PostgreSQL.

Two kinds of internal names stand next to the function that they replace:

- ``_<type>_<function>``, such as ``_bytea_length``, is used when an argument has that type
  (:func:`cratepy.functions.registry.overload`).
- ``_postgres_<function>``, such as ``_postgres_split_part``, is PostgreSQL's version of something that CrateDB defines
  differently. The analyzer chooses it while ``compatibility`` is ``postgres``
  (``sql.analyze.expression.postgres_calls``). It is an ordinary function, so a plan means the same on every node and in
  every session.
"""
