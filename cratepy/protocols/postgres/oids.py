"""Maps the parameter OIDs of a Parse message to SQL types.

Besides the OIDs of ``cratepy.types.registry``, clients commonly send ``text``, ``name``, ``oid``, their arrays,
``jsonb`` and ``inet``.
"""

from __future__ import annotations

from typing import Final

from cratepy.errors import TypeUnknown
from cratepy.model.cluster.state import ClusterState
from cratepy.types.data_types import INET, INTEGER, OBJECT, RANGES, TEXT, DataType, TypeKind, array_of
from cratepy.types.registry import DEFINITIONS, type_oid

#: The OIDs for which the type is inferred: unspecified, unknown, void and the pseudo-types.
UNSPECIFIED_OIDS: Final = frozenset({0, 705, 2276, 2278, 2283})
BYTEA_OID: Final = 17
CHAR_OID: Final = 18
JSONB_OID: Final = 3802
OID_OID: Final = 26


def _types_by_oid() -> dict[int, DataType]:
    found: dict[int, DataType] = {}
    for kind, definition in DEFINITIONS.items():
        if definition.owns_oid:
            found[definition.postgres.oid] = DataType(kind)
            found[definition.postgres.array_oid] = array_of(DataType(kind))
    # Other string types. A parameter declared bpchar or bit has no length, so it must not be truncated.
    for oid, array_oid in ((25, 1009), (19, 1003), (18, 1002), (1042, 1014)):
        found[oid] = TEXT
        found[array_oid] = array_of(TEXT)
    found.update({1562: DataType(TypeKind.BIT)})
    found.update({26: INTEGER, 1028: array_of(INTEGER)})
    found.update({869: INET, 1041: array_of(INET)})
    found.update({114: OBJECT, 199: array_of(OBJECT), 3802: OBJECT, 3807: array_of(OBJECT)})
    found.update({type_oid(kind): kind for of in RANGES.values() for kind in (of, array_of(of))})
    return found


PARAMETER_TYPES: Final[dict[int, DataType]] = _types_by_oid()


def parameter_type(oid: int, state: ClusterState | None = None) -> DataType | None:
    """Return the SQL type for a parameter's OID, or None if it is to be inferred.

    Raise TypeUnknown for an unknown OID.
    """
    if oid in UNSPECIFIED_OIDS:
        return None
    found = PARAMETER_TYPES.get(oid)
    if found is None and state is not None:
        found = next((kind for of in state.user_types() for kind in (of, array_of(of)) if type_oid(kind) == oid), None)
    if found is None:
        raise TypeUnknown(f"Can't map PGType with oid={oid} to Crate type")
    return found
