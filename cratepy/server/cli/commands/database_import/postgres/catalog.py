"""Reads the definitions of a PostgreSQL database, in the form in which cratepy will create them.

``read_database`` queries PostgreSQL's catalogs and returns a ``Database``, which the module ``move`` creates. A
domain becomes its base type with checks, and a partitioned table becomes one table. A type that cratepy lacks gets text
as a *substitute*. Such losses are listed in ``Database.omissions``, for the user to read.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import field, replace
from itertools import pairwise
from typing import Any, Final

from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.server.cli.commands.client import RequestFailed
from cratepy.server.cli.commands.database_import.failures import Failures
from cratepy.server.cli.commands.database_import.names import find_invalid_name, is_excluded, quote_relation
from cratepy.server.cli.commands.database_import.postgres.column_types import ColumnType, TypeMapper
from cratepy.server.cli.commands.database_import.postgres.omissions import list_omissions
from cratepy.server.cli.commands.database_import.postgres.source import Source
from cratepy.server.cli.commands.database_import.reporting import Consequence, Omission
from cratepy.support.records import dataclass

#: The schemas of extensions are left out. TimescaleDB has its chunks there, which are read through their hypertables.
_SCHEMAS: Final = """
    SELECT nspname FROM pg_namespace WHERE nspname !~ '^(pg_|_timescaledb_|information_schema$)'
    AND (tableoid, oid) NOT IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e')
"""
_USER_TYPES: Final = """
    SELECT t.oid FROM pg_type t JOIN pg_namespace n ON n.oid = typnamespace LEFT JOIN pg_class c ON c.oid = typrelid
    WHERE nspname = ANY ($1::text[]) AND (typtype IN ('e', 'd') OR relkind = 'c')
    AND (t.tableoid, t.oid) NOT IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e') ORDER BY 1
"""
_RELATIONS: Final = """
    SELECT c.oid, nspname, relname, relkind::text, relispopulated, obj_description(c.oid, 'pg_class') AS comment,
        nullif(pg_partition_root(c.oid)::oid, c.oid) AS root, pg_get_viewdef(c.oid) AS query,
        ARRAY(SELECT inhrelid FROM pg_inherits WHERE inhparent = c.oid AND relkind = 'r') AS children,
        ARRAY(SELECT option_name FROM pg_options_to_table(reloptions)
            WHERE CASE WHEN option_name LIKE 'security%' THEN option_value::bool END) AS switches
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE nspname = ANY ($1::text[]) AND relkind IN ('r', 'p', 'v', 'm', 'S', 'f')
    AND (c.tableoid, c.oid) NOT IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e') ORDER BY 2, 3
"""
#: ``index_rank`` is 2 for the first column of a unique B-tree index (access method 403), and 1 for that of another.
#: From PostgreSQL 18 on, a column with ``attnotnull`` has NULLs if its constraint is NOT VALID.
_COLUMNS: Final = """
    SELECT attname, atttypid, atttypmod, attidentity::text, attgenerated <> '' AS is_generated,
        attnotnull AND NOT EXISTS (SELECT FROM pg_constraint
            WHERE conrelid = attrelid AND contype = 'n' AND conkey[1] = attnum AND NOT convalidated) AS attnotnull,
        format_type(atttypid, atttypmod) AS type_name, pg_get_expr(adbin, adrelid) AS expression,
        col_description(attrelid, attnum) AS comment,
        pg_get_serial_sequence(attrelid::regclass::text, attname)::regclass::oid AS sequence_oid,
        (SELECT array_position(conkey, attnum) FROM pg_constraint WHERE conrelid = attrelid AND contype = 'p') AS key,
        (SELECT max(indisunique::int + 1) FROM pg_index JOIN pg_class i ON i.oid = indexrelid
            WHERE indrelid = attrelid AND indkey[0] = attnum AND indpred IS NULL AND indisvalid AND relam = 403)
            AS index_rank
    FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""
_CONSTRAINTS: Final = """
    SELECT conname, pg_get_expr(conbin, conrelid) FROM pg_constraint c
    WHERE conrelid = $1 AND contype = $2::text::"char" AND to_jsonb(c) ->> 'conenforced' IS DISTINCT FROM 'false'
    ORDER BY 1
"""
_FOREIGN_KEYS: Final = """
    SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint
    WHERE conrelid = $1 AND contype = 'f' AND conparentid = 0 ORDER BY 1
"""
_INDEXES: Final = """
    SELECT relname, pg_get_indexdef(oid), obj_description(oid, 'pg_class'), indisunique,
        (SELECT pg_get_constraintdef(c.oid) FROM pg_constraint c WHERE conindid = indexrelid AND contype = 'u')
    FROM pg_index JOIN pg_class ON oid = indexrelid
    WHERE indrelid = $1 AND indisvalid AND NOT indisprimary AND NOT indisexclusion ORDER BY 1
"""
_UNROUTED_INDEXES: Final = """
    SELECT indexrelid FROM pg_index WHERE indrelid = $1 AND indisvalid AND indisunique AND NOT indisexclusion
    AND NOT EXISTS (SELECT FROM pg_constraint
        WHERE conrelid = indrelid AND contype = 'p' AND conkey <@ (indkey::int2[])[0:indnkeyatts - 1])
"""
#: The join with the sequence itself reports a missing privilege before anything is copied.
_SEQUENCE: Final = """
    SELECT format_type(seqtypid, NULL) AS type_name, seqincrement,
        format('INCREMENT BY %s MINVALUE %s MAXVALUE %s START WITH %s', seqincrement, seqmin, seqmax, seqstart)
            AS options,
        (SELECT count(*) FROM pg_depend LEFT JOIN pg_attrdef d ON (d.tableoid, d.oid) = (classid, objid)
            LEFT JOIN pg_class c ON c.oid = adrelid
            WHERE refclassid = 'pg_class'::regclass AND refobjid = seqrelid AND deptype = 'n'
            AND relispartition IS NOT TRUE) AS users,
        format('nextval(%L::regclass)', seqrelid::regclass) AS call
    FROM pg_sequence, {} WHERE seqrelid = $1
"""
#: The views and checks that read the columns $2 of the table $1.
_READERS: Final = """
    SELECT DISTINCT coalesce(ev_class, conrelid), attname,
        coalesce('view ' || ev_class::regclass, 'check ' || conname || ' on ' || conrelid::regclass)
    FROM pg_depend JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid)
    LEFT JOIN pg_rewrite r ON (r.tableoid, r.oid) = (classid, objid)
    LEFT JOIN pg_constraint c ON (c.tableoid, c.oid) = (classid, objid)
    WHERE refclassid = 'pg_class'::regclass AND refobjid = $1 AND attname = ANY ($2::text[])
    AND (rulename = '_RETURN' OR contype = 'c')
"""
#: The functions of PostgreSQL and of its extensions that return a new UUID, under the names that it prints.
_UUID_FUNCTIONS: Final = """
    SELECT oid::regprocedure::text, proname ~ '4$|random' AS is_random FROM pg_proc
    WHERE proname ~ '^(gen_random_uuid|uuid_generate_v(1|1mc|4|7)|uuidv[47])$' AND pronargs = 0
    AND (pronamespace = 'pg_catalog'::regnamespace
        OR (tableoid, oid) IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e'))
"""
_PARENTS: Final = "SELECT DISTINCT inhparent::regclass::text FROM pg_inherits"
_IDENTITIES: Final = {"a": "GENERATED ALWAYS AS IDENTITY", "d": "GENERATED BY DEFAULT AS IDENTITY"}
#: The types whose ranges a foreign table passes on to PostgreSQL's indexes.
_BATCHED_TYPES: Final = ("int2", "int4", "int8", "uuid", "date", "timestamp", "timestamptz")
#: The types of PostgreSQL that cratepy has, but not in a primary key.
_INVALID_KEYS: Final = ("jsonb", "interval")
#: Matches a string or a qualified name in the SQL that PostgreSQL prints, with the ``::`` of a cast.
_TOKEN: Final = re.compile(r"""'[^']*'|(?:::)?(?:"[^"]*"|[\w$.])+""")


@dataclass(frozen=True, slots=True, kw_only=True)
class Counter:
    """The definition of a sequence."""

    name: RelationName
    type_name: str
    options: str
    increment: int
    #: Its ``nextval`` call as PostgreSQL prints it in a default, or None if several objects use the sequence.
    only_use: str | None
    kind: str = "sequence"


@dataclass(frozen=True, slots=True, kw_only=True)
class Column:
    name: str
    type: ColumnType
    is_required: bool
    default: str | None
    generated: str | None
    comment: str | None
    #: ``SERIAL`` or the clause of an identity column, and its sequence.
    identity: tuple[str, Counter] | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Index:
    """An index or a unique constraint."""

    name: str
    #: The text of CREATE INDEX from USING on.
    definition: str
    comment: str | None
    is_unique: bool
    #: The clause of a constraint, such as ``UNIQUE (email)``.
    constraint: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Table:
    name: RelationName
    columns: tuple[Column, ...]
    #: The clause of the primary key.
    key: str | None
    checks: Mapping[str, str]
    indexes: tuple[Index, ...]
    comment: str | None
    #: An indexed column without NULLs, by whose ranges the rows are copied.
    batched_by: Column | None
    #: True if a unique index lacks a column of the primary key, by which rows are routed.
    needs_one_shard: bool
    #: The clause of each foreign key, by name.
    foreign_keys: dict[str, str]
    kind: str = "table"


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    name: RelationName
    #: ``view`` or ``materialized view``.
    kind: str
    query: str
    is_barrier: bool
    indexes: tuple[Index, ...]
    comment: str | None


@dataclass(slots=True)
class Database:
    """What is to be created, and a line for each thing that is left out or changed."""

    #: What cannot be read, or cannot be created in cratepy.
    failures: Failures
    types: dict[str, str] = field(default_factory=dict)
    #: The sequences that do not belong to a column, by oid.
    counters: dict[int, Counter] = field(default_factory=dict)
    tables: list[Table] = field(default_factory=list)
    views: list[View] = field(default_factory=list)
    omissions: list[Omission] = field(default_factory=list)


def read_database(source: Source, *, schemas: Sequence[str], excluded: Sequence[str]) -> Database:
    """Read these schemas, or all, without the relations that match a pattern of ``excluded``.

    This scans each table that may have values which cratepy's types do not hold.
    """
    known = [name for (name,) in source.fetch(_SCHEMAS)]
    if unknown := set(schemas) - set(known):
        raise RequestFailed(f"the database {source.address.database} has no schema {min(unknown)}")
    return _CatalogReader(source).read(schemas or known, excluded)


class _CatalogReader:
    def __init__(self, source: Source) -> None:
        self._source = source
        self._types = TypeMapper(source)
        self._database = Database(Failures(lambda: source.fetch("SELECT 1")), types=self._types.definitions)
        self._uuid_functions = {call.removesuffix("()"): is_random for call, is_random in source.fetch(_UUID_FUNCTIONS)}

    def read(self, schemas: Sequence[str], excluded: Sequence[str]) -> Database:
        database = self._database
        for (oid,) in self._source.fetch(_USER_TYPES, schemas):
            self._types.map(oid, -1)
        rows = {row["oid"]: row for row in self._choose_relations(schemas, excluded)}
        database.omissions += list_omissions(self._source, relation_oids=list(rows), schemas=schemas)
        for oid, row in rows.items():
            if row["relkind"] == "S":
                with database.failures.isolate("sequence", RelationName(row["nspname"], row["relname"])):
                    database.counters[oid] = self._read_counter(row)
        parents = {name for (name,) in self._source.fetch(_PARENTS)}
        for row in rows.values():
            name = RelationName(row["nspname"], row["relname"])
            if "security_invoker" in row["switches"]:
                self._omit(
                    f"view {name}: it is a security_invoker, "
                    "and here it would give its readers the privileges of its owner"
                )
            elif row["relkind"] in ("v", "m"):
                with database.failures.isolate("view", name):
                    self._add_view(self._read_view(row), parents)
            elif row["relkind"] in ("r", "p") and row["root"] not in rows:
                with database.failures.isolate("table", name):
                    table = self._read_table(row, has_children=any(child in rows for child in row["children"]))
                    for line in self._list_changed_readers(table, row["oid"], chosen_oids=rows.keys()):
                        self._omit(line)
                    if not database.failures.has("table", name):
                        database.tables.append(table)
        return database

    def _omit(self, text: str) -> None:
        self._database.omissions.append(Omission(Consequence.ANSWERS, text))

    def _add_view(self, view: View, parents: Set[str]) -> None:
        """Add a view, unless it reads ``ONLY parent``, which here has the rows of its child tables too."""
        for keyword, name in pairwise(_TOKEN.findall(view.query)):
            if keyword == "ONLY" and name in parents:
                self._omit(f"{view.kind} {view.name}: it reads {name} without its child tables")
                return
        self._database.views.append(view)

    def _list_changed_readers(self, table: Table, oid: int, *, chosen_oids: Set[int]) -> list[str]:
        """Name the views and checks that read a column which becomes text, where 100 is less than 9."""
        texts = [column.name for column in table.columns if column.type.is_substitute]
        return [
            f"meaning of {reader}: it reads {table.name}.{column} as text, so its results may differ"
            for reader_oid, column, reader in self._source.fetch(_READERS, oid, texts)
            if reader_oid in chosen_oids
        ]

    def _choose_relations(self, schemas: Sequence[str], excluded: Sequence[str]) -> list[Any]:
        """Return the relations that are not excluded. A partition goes with its table."""
        rows = self._source.fetch(_RELATIONS, schemas)
        matching = {row["oid"] for row in rows if is_excluded(RelationName(row["nspname"], row["relname"]), excluded)}
        return [row for row in rows if row["oid"] not in matching and row["root"] not in matching]

    def _read_counter(self, relation: Any) -> Counter:
        name = RelationName(relation["nspname"], relation["relname"])
        (row,) = self._source.fetch(_SEQUENCE.format(quote_relation(name)), relation["oid"])
        return Counter(
            name=name,
            type_name=row["type_name"],
            options=row["options"],
            increment=row["seqincrement"],
            only_use=row["call"] if row["users"] <= 1 else None,
        )

    def _read_view(self, row: Any) -> View:
        query = self._translate(row["query"].rstrip(";"))
        return View(
            name=RelationName(row["nspname"], row["relname"]),
            kind="view" if row["relkind"] == "v" else "materialized view",
            query=query if row["relispopulated"] else f"{query} WITH NO DATA",
            is_barrier="security_barrier" in row["switches"],
            indexes=tuple(self._read_indexes(row["oid"])),
            comment=row["comment"],
        )

    def _read_table(self, relation: Any, *, has_children: bool) -> Table:
        name = RelationName(relation["nspname"], relation["relname"])
        rows = self._source.fetch(_COLUMNS, relation["oid"])
        columns = tuple(self._fit_to_values(name, [self._read_column(name, row) for row in rows]))
        key = self._read_key(name, relation["oid"], rows)
        if key and has_children:
            self._omit(f"primary key of {name}: the rows of its child tables may repeat it")
            key = None
        key_columns = [column for column, row in zip(columns, rows, strict=True) if key and row["key"]]
        if reason := self._find_obstacle(name, columns, key_columns):
            self._database.failures.add("table", name, reason)
        ranks = {
            column: row["index_rank"]
            for column, row in zip(columns, rows, strict=True)
            if row["index_rank"] and row["attnotnull"] and not has_children
            if column.type.base in _BATCHED_TYPES and not column.type.is_substitute
        }
        return Table(
            name=name,
            columns=columns,
            key=key,
            checks=self._read_checks(name, relation["oid"], columns),
            indexes=tuple(self._read_indexes(relation["oid"])),
            comment=relation["comment"],
            batched_by=max(ranks, key=ranks.__getitem__, default=None),
            foreign_keys={row[0]: row[1] for row in self._source.fetch(_FOREIGN_KEYS, relation["oid"])},
            needs_one_shard=bool(self._source.fetch(_UNROUTED_INDEXES, relation["oid"])),
        )

    def _find_obstacle(self, table: RelationName, columns: Sequence[Column], key: Sequence[Column]) -> str | None:
        """Return the reason if cratepy cannot create the table."""
        for column in key:
            sql = column.type.sql
            is_composite = self._types.definitions.get(sql, "").startswith("(")
            if sql in _INVALID_KEYS or sql.endswith("[]") or is_composite:
                return f"a primary key cannot have the type {sql} of its column {column.name}"
        return find_invalid_name(table, [column.name for column in columns]) if columns else "it has no columns"

    def _read_key(self, table: RelationName, oid: int, columns: Sequence[Any]) -> str | None:
        parts = sorted((column["key"], column["attname"]) for column in columns if column["key"])
        if not parts:
            return None
        ((name, _),) = self._source.fetch(_CONSTRAINTS, oid, "p")
        clause = f"PRIMARY KEY ({', '.join(quoted_name(column) for _, column in parts)})"
        return clause if name == f"{table.name}_pkey" else f"CONSTRAINT {quoted_name(name)} {clause}"

    def _read_checks(self, table: RelationName, oid: int, columns: Sequence[Column]) -> dict[str, str]:
        checks = dict(self._source.fetch(_CONSTRAINTS, oid, "c"))
        for column in columns:
            for number, check in enumerate(column.type.checks, 1):
                name = f"{table.name}_{column.name}_domain_{number}"
                checks[name] = _replace_tokens(check, {"VALUE": quoted_name(column.name)})
        return {name: self._translate(check) for name, check in checks.items()}

    def _read_indexes(self, oid: int) -> Iterator[Index]:
        for name, statement, comment, is_unique, constraint in self._source.fetch(_INDEXES, oid):
            start = next(token.start() for token in _TOKEN.finditer(statement) if token[0] == "USING")
            yield Index(
                name=name,
                definition=self._translate(statement[start:]),
                comment=comment,
                is_unique=is_unique,
                constraint=constraint,
            )

    def _read_column(self, table: RelationName, row: Any) -> Column:
        column_type = self._types.map_column(row["atttypid"], row["atttypmod"])
        subject = f"{table}.{row['attname']}"
        if column_type.is_substitute or column_type.base == "money":
            advice = ", in which case matters. Compare it with lower()" if column_type.base.endswith('"citext"') else ""
            self._omit(f"type {row['type_name']} of {subject}: it becomes {column_type.sql}{advice}")
        written = row["expression"] or column_type.default or ""
        for token in _TOKEN.findall(written):
            if self._uuid_functions.get(token) is False:
                self._omit(f"{token}() in the default of {subject}: new UUIDs are random, and have no time in them")
        expression = self._translate(written) or None
        identity = self._take_identity(table, row)
        return Column(
            name=row["attname"],
            type=column_type,
            is_required=row["attnotnull"] or column_type.is_required,
            default=None if row["is_generated"] or identity else expression,
            generated=expression if row["is_generated"] else None,
            comment=row["comment"],
            identity=identity,
        )

    def _take_identity(self, table: RelationName, row: Any) -> tuple[str, Counter] | None:
        """Move the sequence of an identity or serial column from the database to that column.

        cratepy always names it ``<table>_<column>_seq``, so a renamed or shared serial sequence stays separate.
        """
        counter = self._database.counters.get(row["sequence_oid"])
        if counter is None:
            return None
        is_serial = (
            counter.name.name == f"{table.name}_{row['attname']}_seq"
            and counter.only_use is not None
            and (counter.only_use, counter.type_name) == (row["expression"], row["type_name"])
            and row["attnotnull"]
        )
        if row["attidentity"] not in _IDENTITIES and not is_serial:
            return None
        del self._database.counters[row["sequence_oid"]]
        return _IDENTITIES.get(row["attidentity"], "SERIAL"), counter

    def _fit_to_values(self, table: RelationName, columns: Sequence[Column]) -> Iterator[Column]:
        """Yield the columns, with the type text for each that has a value which its own type would not hold."""
        searches = []
        for column in columns:
            if column.type.unusual:
                text = f'concat({quoted_name(column.name)}) COLLATE "C"'
                pattern = quote_literal("|".join(column.type.unusual))
                searches.append(
                    f"min(left({text}, 60)) FILTER (WHERE {text} ~ {pattern}) AS {quoted_name(column.name)}"
                )
        examples = {}
        if searches:
            (examples,) = self._source.fetch(f"SELECT {', '.join(searches)} FROM {quote_relation(table)}")
        for column in columns:
            if example := examples.get(column.name):
                omission = f"type {column.type.sql} of {table}.{column.name}: it becomes text, to keep {example}"
                self._omit(omission)
                yield replace(column, type=column.type.as_text())
            else:
                yield column

    def _translate(self, sql: str) -> str:
        """Replace the domains and the functions for UUIDs in PostgreSQL's SQL."""
        sql = _replace_tokens(sql, dict.fromkeys(self._uuid_functions, "gen_random_uuid"), followed_by="()")
        return _replace_tokens(sql, {f"::{name}": f"::{base}" for name, base in self._types.domains.items()})


def _replace_tokens(sql: str, replacements: Mapping[str, str], *, followed_by: str = "") -> str:
    return _TOKEN.sub(
        lambda token: replacements.get(token[0], token[0]) if sql.startswith(followed_by, token.end()) else token[0],
        sql,
    )
