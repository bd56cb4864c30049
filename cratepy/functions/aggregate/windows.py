"""Declares the window functions that are not aggregates: row numbers, ranks and values of other rows.

``sql`` is the engine's built-in function, and the engine renders the OVER clause. As in CrateDB, the rank functions
return integer. Any aggregate also accepts OVER.
"""

from __future__ import annotations

from typing import Final

from cratepy.functions.signatures import Declaration, signatures

DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(name="row_number", signatures=signatures("-> integer"), sql="row_number()"),
    Declaration(name="rank", signatures=signatures("-> integer"), sql="rank()"),
    Declaration(name="dense_rank", signatures=signatures("-> integer"), sql="dense_rank()"),
    Declaration(name="percent_rank", signatures=signatures("-> double"), sql="percent_rank()"),
    Declaration(name="cume_dist", signatures=signatures("-> double"), sql="cume_dist()"),
    Declaration(name="ntile", signatures=signatures("integer -> integer"), sql="ntile({0})"),
    Declaration(name="first_value", signatures=signatures("E -> E"), sql="first_value({0})"),
    Declaration(name="last_value", signatures=signatures("E -> E"), sql="last_value({0})"),
    Declaration(name="nth_value", signatures=signatures("E,integer -> E"), sql="nth_value({0}, {1})"),
    Declaration(name="lag", signatures=signatures("E -> E", "E,integer -> E", "E,integer,E -> E"), sql="lag({args})"),
    Declaration(name="lead", signatures=signatures("E -> E", "E,integer -> E", "E,integer,E -> E"), sql="lead({args})"),
)
