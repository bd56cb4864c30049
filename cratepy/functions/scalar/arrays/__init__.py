"""The array functions of CrateDB and of PostgreSQL (its manual, section 9.19).

Indexes start at 1, and an array is a Python list. ``subscript``, which reads an element of an array or a key of an
object, is declared in ``scalar/objects.py``. The kernels that operators such as ANY and ``||`` use too are in
``scalar/array_kernels.py`` and ``scalar/list_kernels.py``.
"""
