"""Describes the columns and keys that a write has added to a table or widened, for the audit log."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from cratepy.model.catalog.inferred_types import types_by_keys
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.support.records import dataclass
from cratepy.types.data_types import DataType


@dataclass(frozen=True, slots=True, kw_only=True)
class Author:
    """The user of a write, and the session that runs it."""

    user: str
    node_id: str
    session_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class InferredChange:
    """A write's request to give some columns of a table the types in ``wanted``."""

    author: Author
    before: TableDefinition
    wanted: Mapping[str, DataType]
    #: False if the write ended before it learned whether the master made the change.
    is_confirmed: bool

    def describe(self) -> str | None:
        """Return the change in the form of ALTER TABLE, or None if it changes no type."""
        clauses = ", ".join(self._list_clauses())
        name = quoted_name(self.before.name.schema, self.before.name.name)
        return f"ALTER TABLE {name} /* by a write */ {clauses}" if clauses else None

    def _list_clauses(self) -> Iterator[str]:
        old_types = {column.name: column.type for column in self.before.columns}
        for name, wanted in self.wanted.items():
            known = dict(types_by_keys(old_types[name])) if name in old_types else {}
            for keys, kind in types_by_keys(wanted):
                path = quoted_name(name) + "".join("['{}']".format(key.replace("'", "''")) for key in keys)
                if keys not in known:
                    yield f"ADD COLUMN {path} {kind.name}"
                elif known[keys].name != kind.name:
                    yield f"ALTER COLUMN {path} TYPE {kind.name}"
