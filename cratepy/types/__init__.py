"""Defines the SQL data types, their values, and the conversions between values, strings, Arrow arrays and wire formats.

Start with ``data_types.py``, which defines ``DataType`` and lists the Python representation of each type's values.
``arrow.py`` maps types and values to Arrow.
"""
