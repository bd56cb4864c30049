"""Formats the definition of a table as SQL text, for SHOW CREATE TABLE and for dumps."""

from __future__ import annotations

from collections.abc import Mapping

from cratepy.model.catalog.catalog_objects import user_type
from cratepy.model.catalog.foreign_keys import format_foreign_key, format_key_state, list_foreign_keys
from cratepy.model.catalog.full_text import IndexDefinition, subcolumn_path
from cratepy.model.catalog.index_text import IndexPrinter, list_indexes, name_index_columns
from cratepy.model.catalog.materialized_views import MaterializedView
from cratepy.model.catalog.names import quote_identifier, quoted_name
from cratepy.model.catalog.schema import ColumnDefinition, SettingValue, TableDefinition
from cratepy.model.catalog.sort_keys import SORT_KEY, show_sort_key
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.stored_sql import print_stored_sql
from cratepy.model.catalog.subcolumns import split_path
from cratepy.types.data_types import DataType, Field, TypeKind, is_undetermined


def _quoted_key(table: TableDefinition, name: str) -> str:
    """Return the name of a key column or sub-column as quoted SQL."""
    return quoted_name(name) if table.column(name) is not None else _quoted_path(name)


def create_table_text(table: TableDefinition, *, is_postgres: bool = False) -> str:
    """Return the CREATE TABLE statement for the table, formatted as CrateDB does."""
    if table.materialized is not None:
        return _create_view_text(table, table.materialized)
    part_indexes, rules = subcolumn_clauses(table)
    elements = [_column_text(column, part_indexes, rules) for column in table.columns]
    elements += key_and_index_elements(table)
    elements += [
        f"CONSTRAINT {quote_identifier(check.name)} CHECK({print_stored_sql(check.sql)})"
        + ("" if check.is_validated else " NOT VALID")
        for check in table.checks
    ]
    constraints, comments = _describe_unique_indexes(table, IndexPrinter(is_postgres))
    for key in list_foreign_keys(table):
        clause = format_foreign_key(key, quoted_name(key.target.schema, key.target.name))
        state = " ENFORCED" * key.is_enforced + format_key_state(key)  # This means the same in every session.
        constraints.append(f"CONSTRAINT {quoted_name(key.name)} {clause}{state}")
    inner = ",\n".join(f"   {element}" for element in (*elements, *constraints))
    inner += "".join(f"\n   -- {' '.join(comment.splitlines())}" for comment in comments)
    name = quoted_name(table.name.schema, table.name.name)
    return f"CREATE TABLE IF NOT EXISTS {name} (\n{inner}\n)\n{_storage_text(table)}"


def _describe_unique_indexes(table: TableDefinition, printer: IndexPrinter) -> tuple[list[str], list[str]]:
    """Return the enforced UNIQUE constraints as elements of CREATE TABLE, and the other unique indexes as comments."""
    constraints, comments = [], []
    for listed in list_indexes(table):
        if (index := listed.declared) is None or not index.is_unique or not table.is_verified(index):
            continue
        if not index.is_constraint:
            text = printer.format_statement(listed)
        elif index.name == "_".join((table.name.name, *name_index_columns(index), "key")):
            # Without its generated name, the statement can also create a second table in the schema.
            text = printer.format_constraint(index, has_options=True)
        else:
            text = f"CONSTRAINT {quoted_name(index.name)} {printer.format_constraint(index, has_options=True)}"
        if index.is_constraint and index.is_enforced:
            constraints.append(text)
        else:
            comments.append(text if index.is_enforced else f"Not enforced: {text}")
    return constraints, comments


def _create_view_text(table: TableDefinition, view: MaterializedView) -> str:
    """Return the CREATE MATERIALIZED VIEW statement for a table that stores such a view."""
    name = quoted_name(table.name.schema, table.name.name)
    columns = ", ".join(quoted_name(column.name) for column in table.columns[: len(view.output_names)])
    query = print_stored_sql(view.sql) + ("" if view.is_populated else "\nWITH NO DATA")
    return f"CREATE MATERIALIZED VIEW IF NOT EXISTS {name} ({columns})\n{_storage_text(table)} AS\n{query}"


def _storage_text(table: TableDefinition) -> str:
    """Return the table's CLUSTERED, PARTITIONED BY and WITH clauses."""
    lines = ",\n".join(f"   {setting}" for setting in setting_texts(table))
    return "\n".join((*layout_clauses(table), f"WITH (\n{lines}\n)"))


def subcolumn_clauses(table: TableDefinition) -> tuple[dict[str, IndexDefinition], dict[str, str]]:
    """Return the full-text indexes of the table's sub-columns, and their DEFAULT and NOT NULL text, by path."""
    rules = {}
    for part in table.part_defaults:
        keyword = "GENERATED ALWAYS AS" if part.is_generated else "DEFAULT"
        rules[part.path] = f" {keyword} {print_stored_sql(part.sql)}"
    for path in table.required_parts:
        rules[path] = rules.get(path, "") + " NOT NULL"
    return {index.name: index for index in table.indexes if index.columns == (index.name,)}, rules


def key_and_index_elements(table: TableDefinition) -> list[str]:
    """Return the elements of CREATE TABLE that define the primary key and the named indexes."""
    elements = []
    if table.primary_key:
        name = f"CONSTRAINT {quoted_name(table.primary_key_name)} " if table.primary_key_name else ""
        elements.append(f"{name}PRIMARY KEY ({', '.join(_quoted_key(table, column) for column in table.primary_key)})")
    return elements + [_index_text(index) for index in table.indexes if index.columns != (index.name,)]


def layout_clauses(table: TableDefinition) -> list[str]:
    """Return the table's CLUSTERED clause, and its PARTITIONED BY clause if it has one."""
    clustered = f"CLUSTERED BY ({_quoted_key(table, table.clustered_by)})" if table.clustered_by else "CLUSTERED"
    clauses = [f"{clustered} INTO {table.shards} SHARDS"]
    if table.partitioned_by:
        clauses.append(f"PARTITIONED BY ({', '.join(_quoted_key(table, column) for column in table.partitioned_by)})")
    return clauses


def setting_texts(table: TableDefinition) -> list[str]:
    """Return ``name = value`` for each of the table's settings, sorted by name."""
    settings: dict[str, SettingValue] = {
        **table.settings,
        "column_policy": table.column_policy,
        "number_of_replicas": table.replicas,
    }
    if (sort_key := show_sort_key(table)) is not None:
        settings[SORT_KEY] = sort_key
    return [f"{_setting_name(name)} = {_setting_text(settings[name])}" for name in sorted(settings)]


def _setting_name(name: str) -> str:
    """Return a setting's name for SQL text, quoted unless it is a lower-case identifier."""
    return name if name.isidentifier() and name.islower() else quoted_name(name)


def _setting_text(value: SettingValue) -> str:
    """Return a setting's value as a SQL literal."""
    if isinstance(value, bool):
        return str(value).lower()
    return quote_literal(value) if isinstance(value, str) else str(value)


def _index_text(index: IndexDefinition) -> str:
    """Return the definition of a named index as SHOW CREATE TABLE prints it."""
    columns = ", ".join(_quoted_path(column) for column in index.columns)
    text = f"INDEX {quoted_name(index.name)} USING {index.method.upper()} ({columns})"
    return text if index.analyzer is None else f"{text} {_analyzers_text(index)}"


def _analyzers_text(index: ColumnDefinition | IndexDefinition, pad: str = "   ") -> str:
    """Return the WITH clause of a full-text index, for a line that is indented by ``pad``."""
    text = f"{pad}   analyzer = {quote_literal(str(index.analyzer))}"
    if index.search_analyzer is not None:
        text += f",\n{pad}   search_analyzer = {quote_literal(index.search_analyzer)}"
    return f"WITH (\n{text}\n{pad})"


def _quoted_path(path: str) -> str:
    """Quote the column name in a path: ``o['a']`` becomes ``"o"['a']``."""
    name, keys = split_path(path)
    return subcolumn_path(quoted_name(name), *keys)


def _column_text(
    column: ColumnDefinition, part_indexes: Mapping[str, IndexDefinition], rules: Mapping[str, str]
) -> str:
    """Return the definition of a column as SHOW CREATE TABLE prints it.

    ``part_indexes`` has the full-text indexes of sub-columns, and ``rules`` their DEFAULT and NOT NULL text, by path.
    """
    text = f"{quoted_name(column.name)} {type_text(column.type, 1, column.name, part_indexes, rules)}"
    if column.default_sql is not None:
        text += f" DEFAULT {print_stored_sql(column.default_sql)}"
    if column.generated_sql is not None:
        text += f" GENERATED ALWAYS AS {print_stored_sql(column.generated_sql)}"
    if column.identity is not None:
        when, of = "ALWAYS" if column.identity.kind == "always" else "BY DEFAULT", column.identity.options
        text += f" GENERATED {when} AS IDENTITY"
        text += f" (START WITH {of.start} INCREMENT BY {of.increment} MINVALUE {of.minimum} MAXVALUE {of.maximum})"
    if not column.is_nullable:
        text += " NOT NULL"
    return text + storage_clauses(column)


def storage_clauses(column: ColumnDefinition) -> str:
    """Return a column's INDEX and STORAGE clauses, each after a space, or an empty string for the defaults."""
    text = ""
    if column.index == "off":
        text += " INDEX OFF"
    elif column.index == "fulltext":
        text += f" INDEX USING FULLTEXT {_analyzers_text(column)}"
    elif column.index_options or (column.type.kind == TypeKind.GEO_SHAPE and column.index != "plain"):
        text += f" INDEX USING {'HNSW' if column.type.kind == TypeKind.FLOAT_VECTOR else column.index.upper()}"
        if column.index_options:
            options = ",\n".join(
                f"      {_setting_name(name)} = {_setting_text(value)}" for name, value in column.index_options
            )
            text += f" WITH (\n{options}\n   )"
    if not column.has_columnstore:
        text += " STORAGE WITH (\n      columnstore = false\n   )"
    return text


def type_text(
    kind: DataType,
    depth: int,
    path: str,
    part_indexes: Mapping[str, IndexDefinition],
    rules: Mapping[str, str],
) -> str:
    """Format a type as DDL, indented to ``depth``.

    ``path`` is the path of the column or sub-column. It is used to look up the nested fields' full-text indexes in
    ``part_indexes``, and their DEFAULT and NOT NULL text in ``rules``.
    """
    if kind.kind == TypeKind.ARRAY:
        assert kind.element is not None
        return f"ARRAY({type_text(kind.element, depth, path, part_indexes, rules)})"
    if kind.kind == TypeKind.OBJECT:
        text = f"OBJECT({(kind.policy or 'dynamic').upper()})"
        # SQL has no name for the type of a key that has only been NULL or empty. Its first value adds it again.
        fields = [field for field in kind.fields if not is_undetermined(field.type)]
        if not fields:
            return text
        pad = "   " * (depth + 1)
        parts = ",\n".join(
            f"{pad}{quoted_name(field.name)} {_subcolumn_text(field, depth + 1, path, part_indexes, rules)}"
            for field in fields
        )
        return f"{text} AS (\n{parts}\n{'   ' * depth})"
    if kind.kind == TypeKind.NUMERIC and kind.precision is not None:
        scale = "" if kind.scale is None else f", {kind.scale}"
        return f"NUMERIC({kind.precision}{scale})"
    if kind.kind == TypeKind.FLOAT_VECTOR and kind.length is not None:
        return f"FLOAT_VECTOR({kind.length})"
    if kind.kind in (TypeKind.ENUM, TypeKind.COMPOSITE):
        return user_type(kind).sql_name
    return kind.name.upper()


def _subcolumn_text(
    field: Field, depth: int, path: str, part_indexes: Mapping[str, IndexDefinition], rules: Mapping[str, str]
) -> str:
    """Format the type, constraints and index of a sub-column as DDL."""
    path = subcolumn_path(path, field.name)
    text = type_text(field.type, depth, path, part_indexes, rules) + rules.get(path, "")
    index = part_indexes.get(path)
    if index is None:
        return text
    pad = "   " * depth
    return f"{text} INDEX USING FULLTEXT {_analyzers_text(index, pad)}"
