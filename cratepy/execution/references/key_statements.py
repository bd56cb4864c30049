"""Writes the SQL that looks up and changes the rows which have some keys.

The planner then chooses among the primary key, an index and a scan, and the statements wait for locks like any other.

To delete the children of one key, this writes ``DELETE FROM orders AS t WHERE t.customer = $1``, and for several keys
``t.customer = ANY ($1)``. With two columns, ANY alone would match every combination of their values, so the rows are
also compared with ``unnest($1, $2)``.

A *key* is the tuple of values of a foreign key's columns. A *side* is those columns in the *child* table, which refers,
or in the *parent* table, which is referred to.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from cratepy import limits
from cratepy.errors import RowMoved
from cratepy.execution.references.key_values import Key, KeySide, has_same_values
from cratepy.model.catalog.key_targets import format_child_value
from cratepy.model.catalog.names import quoted_name
from cratepy.model.plan.plans import StatementContext
from cratepy.storage.drafts.locks import FIRST_DRAFT_SEQ_NO
from cratepy.types.data_types import TEXT, DataType, TypeKind, array_of
from cratepy.types.values import INTEGER_RANGES

#: The keys of one statement. Handling them holds the event loop for about a millisecond at a time.
STATEMENT_KEYS_MAX: Final = 4_096


class KeyStatement(NamedTuple):
    """A statement with its parameters."""

    text: str
    types: tuple[DataType, ...]
    parameters: tuple[Any, ...]


#: Runs a statement with the system's rights in the transaction of a client's statement, and returns its rows.
RunStatement = Callable[[KeyStatement, StatementContext], Awaitable[list[Key]]]


async def run_lookup(run: RunStatement, statement: KeyStatement, context: StatementContext) -> list[Key]:
    """Run a query of :meth:`KeySearch.lock`, and repeat it if a row that it waited for has got another primary key.

    A locking clause cannot follow such a row, but a new search finds it.
    """
    for _ in range(limits.ROUTING_RETRIES_MAX):
        with suppress(RowMoved):
            return await run(statement, context)
    return await run(statement, context)


class KeySearch:
    """The statements for the rows of one side of a foreign key, given keys in the types of its parent."""

    def __init__(self, side: KeySide, key_types: Sequence[DataType]) -> None:
        self._table = f"{quoted_name(side.table.name.schema, side.table.name.name)} AS t"
        self._names = [quoted_name(column.name) for column in side.columns]
        self._key_types = key_types
        columns = zip(self._names, side.types, key_types, strict=True)
        #: The SQL of the values that are compared with the keys.
        self._values = [format_child_value(f"t.{name}", stored, given) for name, stored, given in columns]
        # An index serves a comparison only in the type of its column.
        pairs = zip(side.types, key_types, strict=True)
        self._types = [_without_length(stored if has_same_values(stored, given) else given) for stored, given in pairs]

    def lock(self, keys: Sequence[Key], *, is_one_enough: bool = False) -> Iterator[KeyStatement]:
        """Yield the queries that lock the rows FOR KEY SHARE, and return their keys."""
        head = f"SELECT {', '.join(f't.{name}' for name in self._names)} FROM {self._table}"
        return self._filter(head, keys, tail=" LIMIT 1 FOR KEY SHARE" if is_one_enough else " FOR KEY SHARE")

    def list_uncommitted(self) -> KeyStatement:
        """Return the query for the keys of the rows that the transaction itself has written."""
        names = ", ".join(self._names)
        # Only uncommitted rows have sequence numbers this high, and a transaction sees only its own.
        return KeyStatement(f"SELECT DISTINCT {names} FROM {self._table} WHERE _seq_no >= {FIRST_DRAFT_SEQ_NO}", (), ())

    def delete(self, keys: Sequence[Key]) -> Iterator[KeyStatement]:
        return self._filter(f"DELETE FROM {self._table}", keys)

    def reset(self, keys: Sequence[Key], word: str, columns: Sequence[str]) -> Iterator[KeyStatement]:
        """Yield the statements that set some columns of the rows to the ``word`` NULL or DEFAULT."""
        assignments = ", ".join(f"{quoted_name(name)} = {word}" for name in columns)
        return self._filter(f"UPDATE {self._table} SET {assignments}", keys)

    def replace(self, old_keys: Sequence[Key], new_keys: Sequence[Key]) -> Iterator[KeyStatement]:
        """Yield the statements that give the rows their new keys.

        The parameters are the old values and then the new ones. For one column, that gives
        ``SET a = $2 WHERE t.a = $1`` for a single key, and ``SET a = k.c2 FROM unnest($1, $2) AS k (c1, c2) WHERE … t.a
        = k.c1`` for several.
        """
        width, types = len(self._names), (*self._types, *map(_without_length, self._key_types))
        pairs = self._drop_out_of_range([old + new for old, new in zip(old_keys, new_keys, strict=True)])
        # All keys go into one statement. After `id = id + 1` on the parents, a second statement would change some of
        # the first one's rows again.
        for part in self._split(pairs, len(pairs)):
            if len(part) == 1:
                news = (f"{name} = ${width + number}" for number, name in enumerate(self._names, 1))
                text = f"UPDATE {self._table} SET {', '.join(news)} WHERE {self._match_one()}"
                yield KeyStatement(text, types, part[0])
                continue
            news = (f"{name} = k.c{width + number}" for number, name in enumerate(self._names, 1))
            text = (
                f"UPDATE {self._table} SET {', '.join(news)} FROM {_unnest(2 * width)} "
                f"WHERE {self._match_any()} AND {self._match_unnested()}"
            )
            yield _with_arrays(text, types, part)

    def _filter(self, head: str, keys: Sequence[Key], tail: str = "") -> Iterator[KeyStatement]:
        """Yield the statement ``head`` with a WHERE for the keys, once for each batch of them."""
        for part in self._split(self._drop_out_of_range(keys), STATEMENT_KEYS_MAX):
            if len(part) == 1:
                yield KeyStatement(f"{head} WHERE {self._match_one()}{tail}", tuple(self._types), part[0])
                continue
            condition = self._match_any()
            if (width := len(self._names)) > 1:
                condition += f" AND EXISTS (SELECT 1 FROM {_unnest(width)} WHERE {self._match_unnested()})"
            yield _with_arrays(f"{head} WHERE {condition}{tail}", self._types, part)

    def _match_one(self) -> str:
        return " AND ".join(f"{value} = ${number}" for number, value in enumerate(self._values, 1))

    def _match_any(self) -> str:
        return " AND ".join(f"{value} = ANY (${number})" for number, value in enumerate(self._values, 1))

    def _match_unnested(self) -> str:
        return " AND ".join(f"{value} = k.c{number}" for number, value in enumerate(self._values, 1))

    def _split(self, keys: Sequence[Key], size: int) -> Iterator[Sequence[Key]]:
        if any(kind.element is not None for kind in self._types):
            size = 1  # ANY and unnest would look into the arrays.
        return (keys[start : start + size] for start in range(0, len(keys), max(size, 1)))

    def _drop_out_of_range(self, keys: Sequence[Key]) -> Sequence[Key]:
        """Leave out the keys with integers that the searched columns cannot hold."""
        for index, kind in enumerate(self._types):
            if kind.is_integer:
                low, high = INTEGER_RANGES[kind.kind]
                keys = [key for key in keys if low <= key[index] <= high]
        return keys


def _unnest(width: int) -> str:
    numbers = range(1, width + 1)
    return f"unnest({', '.join(f'${n}' for n in numbers)}) AS k ({', '.join(f'c{n}' for n in numbers)})"


def _with_arrays(text: str, types: Sequence[DataType], keys: Sequence[Key]) -> KeyStatement:
    """Return a statement whose parameters are one array for each column of the keys."""
    return KeyStatement(text, tuple(map(array_of, types)), tuple(map(list, zip(*keys, strict=True))))


def _without_length(data_type: DataType) -> DataType:
    """Return text for varchar(n), so that a longer key is compared as it is. Other types stay."""
    return TEXT if data_type.kind == TypeKind.TEXT and data_type.named is None else data_type
