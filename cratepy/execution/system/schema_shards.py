"""Provides sys.schema_shards: the shard copies of each schema, and its limit."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.schema_shards import count_schema_shards, find_shard_limit


def _schema_shards(view: SystemView) -> Iterator[Row]:
    """Yield a row for each schema that has shards, if the user can see the schema."""
    state = view.whole_state
    access = Access(state.roles, view.context.user)
    for schema, copies in sorted(count_schema_shards(state).items()):
        if access.sees(schema):
            yield {"schema_name": schema, "shard_copies": copies, "shard_limit": find_shard_limit(state, schema)}


PROVIDERS: Final[Mapping[str, Provider]] = {"schema_shards": _schema_shards}
