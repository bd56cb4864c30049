"""Converts the values in files to SQL types, and infers column types from them.

Start with `cells.py`, which reads the strings of a parsed chunk as the types of their columns. `dates.py` and
`numbers.py` normalize regional notations, and `text_types.py` and `json_types.py` infer types.
"""
