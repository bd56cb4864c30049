"""Every function runs on arrays, unless ``row_by_row.txt`` says why it does not."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from cratepy.functions.registry import SCALARS
from cratepy.functions.signatures import CONSTRUCTED, Declaration, substitute
from cratepy.types.data_types import NUMERIC, TEXT, DataType, numeric
from cratepy.types.numeric_bounds import bounded_result


def list_overloads(declaration: Declaration) -> Iterator[tuple[tuple[DataType, ...], DataType]]:
    """Yield the types of each signature, with text for any type, and with a precision for numerics."""
    for signature in declaration.signatures:
        if CONSTRUCTED not in signature.parameters and signature.parameters:
            declared = (substitute(parameter, TEXT) for parameter in signature.parameters)
            types = tuple(numeric(12, 2) if one == NUMERIC else one for one in declared)
            yield types, bounded_result(declaration.name, types, substitute(signature.result, TEXT))


def runs_row_by_row(declaration: Declaration) -> bool:
    ways = [way for way in (declaration.sql, declaration.arrow) if way]
    return not ways or not all(
        any(isinstance(way, str) or way(*overload) for way in ways) for overload in list_overloads(declaration)
    )


def test_the_functions_that_run_row_by_row_are_listed_with_a_reason() -> None:
    listed = []
    for paragraph in Path(__file__).with_name("row_by_row.txt").read_text().split("\n\n"):
        assert paragraph.startswith("# "), f"These functions lack a reason: {paragraph}"
        listed += [name for line in paragraph.splitlines() if not line.startswith("#") for name in line.split()]
    found = {declaration.name for declaration in SCALARS if runs_row_by_row(declaration)}
    assert not found - set(listed), f"Add a kernel or a reason: {' '.join(sorted(found - set(listed)))}"
    assert not set(listed) - found, f"Remove from the list: {' '.join(sorted(set(listed) - found))}"
