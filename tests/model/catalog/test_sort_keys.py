"""Tests the values of the table setting ``sort_key``."""

import pytest
from msgspec.structs import replace

from cratepy.errors import SQLParseError
from cratepy.model.catalog.sort_keys import find_sort_sources, format_sort_key, parse_sort_key
from cratepy.types.data_types import BIGINT, OBJECT, TEXT, Field, array_of
from tests.storage.shards import table

FIELDS = (Field("it's", TEXT), Field("list", array_of(TEXT)))
TABLE = table(
    [
        ("id", BIGINT),
        ('A, "b"', TEXT),
        ("tags", replace(OBJECT, fields=FIELDS)),
        ("fixed", replace(OBJECT, fields=FIELDS, policy="strict")),
        ("rest", replace(OBJECT, fields=FIELDS, policy="ignored")),
    ],
    primary_key=("id",),
)


@pytest.mark.parametrize(
    ("text", "sources"),
    [
        (None, ("c1",)),
        (" ", ()),
        ('"A, ""b""" ,ID', ("c2", "c1")),
        ("tags['it''s'], id", ("c3['it''s']", "c1")),
        ("tags['later'], id", ("c1",)),
    ],
)
def test_a_sort_key_names_stored_columns_and_is_printed_as_it_is_read(text, sources):
    paths = parse_sort_key(TABLE, text)
    assert find_sort_sources(replace(TABLE, sort_key=paths)) == sources
    assert paths is None or parse_sort_key(TABLE, format_sort_key(paths)) == paths


@pytest.mark.parametrize(
    ("text", "message"),
    [
        *((text, "Failed to parse") for text in ("id DESC", "id,", ",id", "lower(id)", '"id', "tags[1]", "1")),
        *((text, "does not have") for text in ("nothing", "_id", "id['a']", "fixed['later']")),
        *((text, "takes numbers") for text in ("tags", "tags['list']")),
        ("rest['it''s']", "IGNORED"),
        ('id, "id"', "more than once"),
        (", ".join(f"tags['{number}']" for number in range(17)), "at most 16"),
    ],
)
def test_a_bad_sort_key_is_refused(text, message):
    with pytest.raises(SQLParseError, match=message):
        parse_sort_key(TABLE, text)
