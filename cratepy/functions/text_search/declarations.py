"""Declares the functions and operators of ``tsvector`` and ``tsquery``.

A function that analyzes text takes a configuration first. If a call has none, ``sql.analyze.expression.text_search``
adds ``get_current_ts_config()``.

A *configuration* names the language whose stop words and stemmer apply. In a ``Declaration``, ``row`` computes one row,
``row_of`` chooses such a function by the types, and ``arrow`` chooses one for whole arrays. Names that begin with an
underscore are internal, and mostly stand for operators. Vectors and queries are passed as their texts.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from cratepy.errors import CrateError, ResourceUnknown
from cratepy.functions.scalar.json.path_functions import match_silently
from cratepy.functions.scalar.json.path_parser import parse_path
from cratepy.functions.signatures import Declaration, Volatility, signatures
from cratepy.functions.text_search import queries, ranking, vectors
from cratepy.functions.text_search.headlines import make_headline
from cratepy.functions.text_search.lexemes import make_vector
from cratepy.functions.text_search.matching import is_match, match_array
from cratepy.functions.text_search.trigrams import to_real
from cratepy.model.settings.session_settings import SILENT_SETTINGS, TEXT_SEARCH_CONFIG
from cratepy.types.canonical_strings import parse_jsonb
from cratepy.types.data_types import JSON_TEXT_KINDS
from cratepy.types.parsing import Unparsable
from cratepy.types.text_configurations import CONFIGURATIONS, parse_configuration
from cratepy.types.text_queries import (
    AND,
    OR,
    PHRASE,
    Not,
    check_distance,
    format_query,
    join_queries,
    list_items,
    read_query,
)
from cratepy.types.text_vectors import count_entries, read_vector

#: ``a || b @@ query`` has the arguments ``a, query, b``, so that most rows are tested without joining their vectors.
VECTOR_MATCH: Final = "_tsvector_matches"
VECTOR_CONCAT: Final = "_tsvector_op_||"
#: ``text @@ text``.
TEXT_MATCH: Final = "_text_matches"
#: The protocol level from which nodes know these functions.
_LEVEL: Final = 31
_QUERY_MAKERS: Final[dict[str, queries.MakeQuery]] = {
    "to_tsquery": queries.read_operators,
    "plainto_tsquery": queries.read_words,
    "phraseto_tsquery": queries.read_phrase,
    "websearch_to_tsquery": queries.read_web_search,
}
#: The functions whose first argument is a configuration.
CONFIGURED_FUNCTIONS: Final = frozenset({*_QUERY_MAKERS, "to_tsvector", "ts_headline"})


def find_configuration(name: str) -> str:
    """Return the canonical name of a configuration, or raise ResourceUnknown."""
    try:
        return parse_configuration(name)
    except Unparsable:
        known = ", ".join(CONFIGURATIONS)
        raise ResourceUnknown(f'text search configuration "{name}" does not exist. There are: {known}') from None


def is_json_path(text: str) -> bool:
    try:
        parse_path(text)
    except CrateError:
        return False
    return True


def _get_configuration(context: Any) -> str:
    default = SILENT_SETTINGS[TEXT_SEARCH_CONFIG].default
    return find_configuration(str(context.settings.get(TEXT_SEARCH_CONFIG, default)))


def _match_texts(context: Any, text: str, search: str) -> bool | None:
    """Implement ``text @@ text``. A JSON document and a JSON path keep the meaning that ``jsonb`` gives them."""
    if is_json_path(search):
        try:
            return match_silently(parse_jsonb(text), search)
        except ValueError:
            pass  # The text is no JSON, so this is a text search after all.
    configuration = _get_configuration(context)  # Only now, because JSON does not need a valid one.
    return is_match(make_vector(configuration, text), queries.make_query(queries.read_words, configuration, search))


def _join(operator: str, left: str, right: str, distance: int = 1) -> str:
    operands = [query for query in (read_query(left), read_query(right)) if query is not None]
    return format_query(join_queries(operator, operands, (check_distance(distance),)))


def _negate(text: str) -> str:
    return "" if (query := read_query(text)) is None else format_query(Not(query))


def _rank(measure: Callable[..., float], first: Any, *others: Any) -> float:
    """Call a ranking function. The first SQL argument is the vector, unless an array of weights precedes that."""
    if isinstance(first, str):
        return to_real(measure(ranking.DEFAULT_WEIGHTS, first, *others))
    return to_real(measure(ranking.read_weights(first), *others))


def _declare(name: str, written: str, row: Callable[..., Any] | None = None, **others: Any) -> Declaration:
    """Declare a function whose signatures are separated by semicolons."""
    return Declaration(name=name, signatures=signatures(*written.split("; "), protocol_level=_LEVEL), row=row, **others)


_RANK_SIGNATURES: Final = "; ".join(
    f"{weights}tsvector,tsquery{normalization} -> real" for weights in ("", "real[],") for normalization in ("", ",int")
)

DECLARATIONS: Final[tuple[Declaration, ...]] = (
    _declare(
        "get_current_ts_config", "-> regconfig", _get_configuration, takes_context=True, volatility=Volatility.STABLE
    ),
    _declare(
        "to_tsvector",
        "regconfig,text -> tsvector; regconfig,jsonb -> tsvector; regconfig,json -> tsvector",
        row_of=lambda types, _result: vectors.from_json if types[1].kind in JSON_TEXT_KINDS else make_vector,
        is_costly=True,
    ),
    *(
        _declare(name, "regconfig,text -> tsquery", partial(queries.make_query, make))
        for name, make in _QUERY_MAKERS.items()
    ),
    _declare(
        VECTOR_MATCH,
        "tsvector,tsquery -> boolean; tsvector,tsquery,tsvector... -> boolean",
        is_match,
        arrow=lambda _types, _result: match_array,
        takes_constants_once=True,
    ),
    _declare(
        TEXT_MATCH,
        "text,text -> boolean",
        _match_texts,
        is_costly=True,
        takes_context=True,
        volatility=Volatility.STABLE,
    ),
    _declare("ts_rank", _RANK_SIGNATURES, partial(_rank, ranking.rank_by_frequency), is_costly=True),
    _declare("ts_rank_cd", _RANK_SIGNATURES, partial(_rank, ranking.rank_by_covers), is_costly=True),
    _declare(
        "ts_headline",
        "regconfig,text,tsquery -> text; regconfig,text,tsquery,text -> text",
        make_headline,
        is_costly=True,
    ),
    # Vectors
    _declare(VECTOR_CONCAT, "tsvector,tsvector -> tsvector", vectors.concatenate),
    _declare("_tsvector_length", "tsvector -> integer", lambda vector: count_entries(vector)[0]),
    _declare("setweight", "tsvector,text -> tsvector; tsvector,text,text[] -> tsvector", vectors.set_weight),
    _declare("strip", "tsvector -> tsvector", vectors.strip_positions),
    _declare("ts_delete", "tsvector,text -> tsvector; tsvector,text[] -> tsvector", vectors.delete_lexemes),
    _declare("ts_filter", "tsvector,text[] -> tsvector", vectors.keep_weights),
    _declare("tsvector_to_array", "tsvector -> text[]", lambda vector: list(read_vector(vector))),
    _declare("array_to_tsvector", "text[] -> tsvector", vectors.from_lexemes),
    # Queries
    _declare("_tsquery_op_&&", "tsquery,tsquery -> tsquery", partial(_join, AND)),
    _declare("_tsquery_op_||", "tsquery,tsquery -> tsquery", partial(_join, OR)),
    _declare("_tsquery_not", "tsquery -> tsquery", _negate),
    _declare("tsquery_phrase", "tsquery,tsquery -> tsquery; tsquery,tsquery,int -> tsquery", partial(_join, PHRASE)),
    _declare("numnode", "tsquery -> integer", lambda query: len(list(list_items(read_query(query))))),
)
