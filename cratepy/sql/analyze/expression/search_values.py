"""Adds the further meanings of some values to a parsed search: a network, and the other spelling of a trace id.

``client:10.0.0.0/8`` also finds the addresses in that network. An id of 64 bits is stored with 16 digits or with zeros
before them, depending on its sender, so ``trace_id:9f3c51d2e07ab648`` finds both. A term always keeps its own meaning.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from cratepy.protocols.log_reader.usual_fields import TRACE_FIELDS
from cratepy.sql.analyze.expression.search_fields import Fields
from cratepy.sql.parse.search_networks import parse_network
from cratepy.sql.parse.search_readings import Reading, replace_terms
from cratepy.sql.parse.search_syntax import EXACT, NETWORK, AnyOf, Condition, Term
from cratepy.types.data_types import TypeKind

_TRACE_ID: Final = "trace_id"
_SHORT_DIGITS: Final = 16
_LONG_DIGITS: Final = 32
#: Jaeger's clients print an id without its leading zeros, and OpenTelemetry's console exporter with "0x".
_ID: Final = re.compile(r"(?:0x)?(?:[0-9a-fA-F]{14,16}|[0-9a-fA-F]{30,32})")
_ID_PREFIX: Final = re.compile(r"[0-9a-fA-F]{6,16}\*")


def add_meanings(reading: Reading, fields: Fields) -> Reading:
    """Return a search in which networks and trace ids have their further meanings, or else get a notice."""
    condition, notices = reading
    notices = notices.copy()

    def widen(term: Term) -> Condition:
        others: list[Term] = []
        if term.operator in (":", EXACT) and _ID.fullmatch(term.value):
            others = _respell_trace_id(term, fields)
        elif term.has_wildcards and term.field in TRACE_FIELDS and _ID_PREFIX.fullmatch(term.value):
            others = [replace(term, value="0" * _SHORT_DIGITS + term.value, is_tentative=True)]
        elif term.operator == ":" and parse_network(term.value) is not None:
            return _add_network(term, fields, notices)
        return AnyOf((term, *others)) if others else term

    return replace_terms(condition, widen), notices


def _respell_trace_id(term: Term, fields: Fields) -> list[Term]:
    """Return a term for each other spelling of an id, if the term looks into a column of trace ids."""
    is_named = term.field in (*TRACE_FIELDS, f"links.{_TRACE_ID}")
    if _TRACE_ID not in fields.columns or not (is_named or (term.field is None and fields.is_record)):
        return []
    digits = term.value.lower().removeprefix("0x").lstrip("0")
    spellings = [digits.zfill(length) for length in (_SHORT_DIGITS, _LONG_DIGITS) if len(digits) <= length]
    others = []
    for spelling in spellings:
        if spelling != term.value:
            # Only the column adds zeros, so a bare number of 15 digits finds nothing new in other places.
            name = term.field or (_TRACE_ID if len(spelling) >= len(term.value) else None)
            others.append(replace(term, field=name, value=spelling, is_tentative=True))
    return others


def _add_network(term: Term, fields: Fields, notices: list[str]) -> Condition:
    """Return the condition for a term whose value is a network."""
    if term.field is None:
        if not term.is_quoted:
            notices.append(f"{term.value} is searched as text. For the addresses in it, write field:{term.value}")
        return term
    if all(field.type.kind == TypeKind.IP for field in fields.find(term.field)):
        return term  # This type knows its networks.
    if not fields.is_record:
        # Programs rely on what search leaves out, for example in a DELETE.
        notices.append(f"search compares {term.field} with the text {term.value}. For a network, use search_record")
        return term
    if term.is_quoted and not term.is_tentative:  # The items of a list are tentative.
        notices.append(f'"{term.value}" is searched as text. For the addresses in it, leave out the quotes')
        return term
    tentative = replace(term, is_tentative=True)
    if any(field.type.is_numeric for field in fields.find(term.field)):
        notices.append(f"{term.field} has numbers, which are in no network")
    return AnyOf((tentative, replace(tentative, operator=NETWORK)))
