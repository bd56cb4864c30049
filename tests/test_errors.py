"""Tests that error classes are unambiguous and survive transport between nodes."""

from __future__ import annotations

import pytest

from cratepy.errors import (
    CLIENT_ERRORS,
    CardinalityViolation,
    CrateError,
    DivisionByZero,
    Fault,
    NumericOverflow,
    ParsingError,
    RowDivisionByZero,
    SchemaAlreadyExists,
    error_from_wire,
    error_to_wire,
)
from cratepy.types.casts import convert
from cratepy.types.data_types import INTEGER, TEXT, DataType, TypeKind


@pytest.mark.parametrize("error", CLIENT_ERRORS.values(), ids=lambda cls: cls.__name__)
def test_codes_are_well_formed(error: type[CrateError]) -> None:
    assert len(error.sqlstate) == 5
    assert 400 <= error("x").http_status < 600
    assert error("x").labelled == f"{error.label}[x]"


@pytest.mark.parametrize("error", CLIENT_ERRORS.values(), ids=lambda cls: cls.__name__)
def test_an_error_keeps_its_class_between_nodes(error: type[CrateError]) -> None:
    received = error_from_wire(*error_to_wire(error("why")))
    assert type(received) is error
    assert received.message == "why"


def test_no_two_classes_share_code_sqlstate_and_label() -> None:
    """Only a subclass may share them with its parent, which it refines (StatementTimeout is a JobKilled)."""
    seen: dict[tuple[int, str, str], type[CrateError]] = {}
    for cls in CLIENT_ERRORS.values():
        key = (cls.code, cls.sqlstate, cls.label)
        other = seen.setdefault(key, cls)
        assert other is cls or issubclass(cls, other), f"{cls.__name__} repeats {other.__name__}"


def test_an_unknown_class_becomes_an_internal_error_with_the_same_text() -> None:
    received = error_from_wire("FromTheFuture", "text")
    assert (received.code, received.message) == (5000, "text")


def test_errors_have_the_labels_and_codes_that_clients_expect() -> None:
    for error, code, labelled in (
        (DivisionByZero("/ by zero"), 4000, "SQLParseException[/ by zero]"),
        (NumericOverflow("integer overflow"), 4000, "SQLParseException[integer overflow]"),
        (RowDivisionByZero("/ by zero"), 5000, "ArithmeticException[/ by zero]"),
        (SchemaAlreadyExists("Schema 's' already exists"), 40910, "SchemaAlreadyExists[Schema 's' already exists]"),
        (CardinalityViolation("more than 1 row"), 4004, "UnsupportedFeatureException[more than 1 row]"),
    ):
        assert (error.code, error.labelled) == (code, labelled)


@pytest.mark.parametrize(
    ("value", "target", "fault"),
    [
        ("too long", INTEGER, Fault.INVALID_VALUE),
        ("' is too long for the text type of length: 2", INTEGER, Fault.INVALID_VALUE),
        ("Cannot cast value `", DataType(TypeKind.TEXT, length=2), Fault.WRONG_LENGTH),
    ],
)
def test_the_fault_of_a_cast_ignores_the_value_and_reaches_other_nodes(
    value: str, target: DataType, fault: Fault
) -> None:
    with pytest.raises(CrateError) as raised:
        convert(value, TEXT, target, is_implicit=True)
    assert raised.value.fault is fault
    assert error_from_wire(*error_to_wire(raised.value)).fault is fault


@pytest.mark.parametrize(
    ("name", "message", "fault", "subject"),
    [
        ("NotNullViolation", "A primary key value must not be NULL", Fault.NULL_KEY, None),
        ("NotNullViolation", "\"o['a']\" must not be null (1 of 2 rows were written)", None, "o['a']"),
        ("CheckViolation", "Failed CONSTRAINT c CHECK (x > 0) for values: [Failed CONSTRAINT d CHECK (]", None, "c"),
        ("SQLParseError", "A primary key value must not be NULL", None, None),
    ],
)
def test_an_error_of_an_earlier_version_gets_its_fields(
    name: str, message: str, fault: Fault | None, subject: str | None
) -> None:
    received = error_from_wire(name, message).with_message("with context")
    assert (type(received).__name__, received.fault, received.subject) == (name, fault, subject)


def test_an_error_moves_to_another_line() -> None:
    error = ParsingError.at_line(1, 5, "unexpected: line 1:5: x")
    error.move_to_line(3, 7)
    assert (str(error), error.line_and_column) == ("line 3:7: unexpected: line 1:5: x", (3, 7))
