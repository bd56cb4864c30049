"""Describes what a shipper's request says outside its body: where its records go, and what their fields are called."""

from __future__ import annotations

from collections.abc import Mapping

from cratepy.errors import BadRequest
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.batches import shorten
from cratepy.protocols.log_reader.context import FieldNames
from cratepy.support.records import dataclass
from cratepy.types.epoch_units import NANOS_PER_UNIT


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """Where the records of a request go, and what its decoder needs besides the body."""

    schema: str
    #: The time of the records that have none.
    now_us: int
    allowance: Allowance
    #: The primary key of the table, by the table's name, if it exists.
    keys: Mapping[str, tuple[str, ...]]
    #: Up to this many records may be returned as tuples.
    tuples_max: int = 0
    #: The parameters and headers that have an effect on the rows.
    context: tuple[str, ...] = ()
    #: True if the sender may give one time to all lines that it reads at once, and send them in parts of any size.
    shares_times: bool = False
    #: False if nothing is to be taken from the bodies of the records.
    reads_bodies: bool = True
    reads_details: bool = True
    is_fluent_bit: bool = False


def read_field_names(parameters: Mapping[str, str]) -> FieldNames:
    """Return the fields that the parameters of a URL name. Raises BadRequest for an unknown unit."""
    if (unit := parameters.get("time_unit")) and unit not in NANOS_PER_UNIT:
        raise BadRequest(f"time_unit has to be one of {', '.join(NANOS_PER_UNIT)}, not {shorten(unit)}")

    def split(name: str) -> tuple[str, ...]:
        return tuple(dict.fromkeys(filter(None, parameters.get(name, "").split(","))))

    return FieldNames(
        time=split("time_field"),
        time_unit_ns=NANOS_PER_UNIT[unit] if unit else None,
        message=split("message_field"),
        resource=frozenset(split("resource_fields")),
    )
