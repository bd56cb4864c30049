"""Offers a cluster as a pytest fixture.

pytest loads this module in every project that has cratepy installed, so it imports nothing until a fixture is used.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import pytest

import cratepy

_schema_numbers = itertools.count(1)


@pytest.fixture(scope="session")
def cratepy_cluster() -> Iterator[cratepy.Database]:
    """A temporary cratepy cluster of one node, which all tests of the run share."""
    with cratepy.start() as database:
        yield database


@pytest.fixture
def cratepy_db(cratepy_cluster: cratepy.Database) -> Iterator[cratepy.Database]:
    """A session on ``cratepy_cluster`` in an empty schema of its own, which is dropped after the test."""
    schema = f"test_{next(_schema_numbers)}"
    cratepy_cluster.sql(f"CREATE SCHEMA {schema}")
    with cratepy.connect(cratepy_cluster.url, schema=schema) as database:
        yield database
    cratepy_cluster.sql(f"DROP SCHEMA IF EXISTS {schema} CASCADE")
