"""Provides the catalogs of sequences, and pg_depend, which ties a sequence to its column."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.information_schema import user_tables
from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.names import CATALOG_NAME, SUPERUSER
from cratepy.model.catalog.sequences import own_sequence
from cratepy.types.registry import definition_of, type_oid
from cratepy.types.system_relations import PG_CATALOG_OIDS


def _pg_sequence(view: SystemView) -> Iterator[Row]:
    for sequence in view.state.all_sequences():
        of = sequence.options
        yield {
            "seqrelid": sequence.oid,
            "seqtypid": type_oid(of.type),
            "seqstart": of.start,
            "seqincrement": of.increment,
            "seqmax": of.maximum,
            "seqmin": of.minimum,
            "seqcache": 1,
            "seqcycle": False,
        }


def _pg_sequences(view: SystemView) -> Iterator[Row]:
    for sequence in view.state.all_sequences():
        of, counter = sequence.options, view.state.counters.get(sequence.key)
        yield {
            "schemaname": sequence.name.schema,
            "sequencename": sequence.name.name,
            "sequenceowner": SUPERUSER,
            "data_type": type_oid(of.type),
            "start_value": of.start,
            "min_value": of.minimum,
            "max_value": of.maximum,
            "increment_by": of.increment,
            "cycle": False,
            "cache_size": 1,
            "last_value": counter.last if counter and counter.is_taken else None,
        }


def _sequences(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``information_schema.sequences``, which leaves out the sequences of identity columns."""
    identities = {row["objid"] for row in _pg_depend(view) if row["deptype"] == "i"}
    for sequence in view.state.all_sequences():
        if sequence.oid not in identities:
            options = sequence.options
            yield {
                "sequence_catalog": CATALOG_NAME,
                "sequence_schema": sequence.name.schema,
                "sequence_name": sequence.name.name,
                "data_type": options.type.name,
                "numeric_precision": 8 * definition_of(options.type).postgres.length,
                "numeric_precision_radix": 2,
                "numeric_scale": 0,
                "start_value": str(options.start),
                "minimum_value": str(options.minimum),
                "maximum_value": str(options.maximum),
                "increment": str(options.increment),
                "cycle_option": "NO",
            }


def _pg_depend(view: SystemView) -> Iterator[Row]:
    """Yield a ``pg_depend`` row that ties each serial or identity column to its sequence."""
    of_relations = dict.fromkeys(("classid", "refclassid"), PG_CATALOG_OIDS["pg_class"])
    for table in user_tables(view.state):
        for number, column in enumerate(table.columns, 1):
            if column.identity is not None:
                yield {
                    **of_relations,
                    "objid": own_sequence(table, column).oid,
                    "objsubid": 0,
                    "refobjid": table.oid,
                    "refobjsubid": number,
                    "deptype": "a" if column.identity.kind == "serial" else "i",
                }


PROVIDERS: Final[Mapping[str, Provider]] = {
    "pg_sequence": _pg_sequence,
    "pg_sequences": _pg_sequences,
    "pg_depend": _pg_depend,
}
INFORMATION_SCHEMA: Final[Mapping[str, Provider]] = {"sequences": _sequences}
