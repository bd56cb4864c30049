"""Defines the SQL data types, their values, and the conversions between values, strings, Arrow arrays and wire formats.

Start with ``data_types.py``, which defines ``DataType`` and lists the Python representation of each type's values.
``registry.py`` holds one record for each type (see ``definition.py``), which names its ids, codecs, sort key and casts.
``arrow``, ``casts``, ``cast_rules`` and ``ordering`` apply those records, and ``temporal`` owns the unit of time.
This package imports no other package of cratepy.
"""
