"""Tests that the parser of every setting refuses a value properly, or returns one that can be stored and read again."""

from __future__ import annotations

import math
from decimal import Decimal
from functools import partial

import msgspec

from cratepy.errors import CrateError
from cratepy.model.cluster.repositories import REPOSITORY_TYPES, parse_repository_value
from cratepy.model.settings.cluster_settings import CLUSTER_SETTINGS
from cratepy.model.settings.cluster_values import parse_cluster_value
from cratepy.model.settings.session_values import parse_user_setting
from cratepy.model.settings.table_settings import TABLE_SETTINGS
from cratepy.model.settings.table_values import parse_table_value
from tests.processes.odd_settings import NUMBERS, TEXTS, USER_SETTINGS

VALUES = (*TEXTS, *NUMBERS, None, True, math.nan, math.inf, -math.inf, 10**400, Decimal("NaN"), [1], [], {"a": 1})
PARSERS = (
    *(partial(parse_cluster_value, name) for name in CLUSTER_SETTINGS),
    *(partial(parse_table_value, name) for name in TABLE_SETTINGS),
    *(partial(parse_user_setting, name) for name in USER_SETTINGS),
    *(partial(parse_repository_value, kind, name) for kind, names in REPOSITORY_TYPES.items() for name in names),
)


def test_every_parser_accepts_its_own_results() -> None:
    for parse in PARSERS:
        for value in VALUES:
            try:
                parsed = parse(value)
            except CrateError:
                continue
            stored = msgspec.msgpack.decode(msgspec.msgpack.encode(parsed))
            assert parse(stored) == parsed, (parse, value)
