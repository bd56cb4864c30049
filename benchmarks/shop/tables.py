"""Defines the shop's four tables and their indexes, and generates their rows.

Every value that a statement looks for follows from a row's number, so the client needs no copy of the data.
"""

from __future__ import annotations

import hashlib
import uuid
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

import duckdb

OPENING: Final = datetime(2024, 3, 1, tzinfo=UTC)
#: The orders are spread evenly over two years.
SPAN_S: Final = 730 * 86_400

_TABLES: Final = (
    "customers (id {key} PRIMARY KEY, email text, phone text, name {sorted_text}, country text, visits integer)",
    "products (id {key} PRIMARY KEY, title text, price integer, tags text[])",
    "orders (id {key} PRIMARY KEY, reference text, customer_id {key}, created timestamptz, state text,"
    " total integer, address text, details {object})",
    "lines (order_id {key}, place integer, product_id {key}, quantity integer, PRIMARY KEY (order_id, place))",
)
_INDEXES: Final = (
    "customers (email)",
    "customers (lower(email))",
    "customers (phone)",
    "customers (name)",
    "products USING gin (tags)",
    "orders (reference)",
    "orders (customer_id)",
    "orders (created)",
    "orders (({coupon}))",
    "lines (product_id)",
)
#: DuckDB's query for the rows of each table. An order has one, two or three lines.
_ROWS: Final = {
    "customers": """SELECT key_of(i), token('email', i) || '@example.com', token('phone', i), token('name', i),
        'country ' || draw('country', i, 40), 0 FROM range({shop.customers}) AS numbers (i)""",
    "products": """SELECT key_of(i), md5('title' || i), draw('price', i, 10000),
        printf('{{tag%d,tag%d,tag%d}}', draw('a', i, {shop.tags}), draw('b', i, {shop.tags}), draw('c', i, {shop.tags}))
        FROM range({shop.products}) AS numbers (i)""",
    "orders": """SELECT key_of(i), md5('reference' || i), key_of(draw('customer', i, {shop.customers})),
        make_timestamp(({opening_s} + i * {span_s} // {shop.orders}) * 1000000) || '+00',
        CASE draw('state', i, 50) WHEN 0 THEN 'open' ELSE 'sent' END, draw('total', i, 60000),
        token('street', i) || ' Road ' || draw('house', i, 300),
        printf('{{"coupon":"off%d","channel":"%s"}}', draw('coupon', i, {shop.customers}),
            ['web', 'app'][1 + draw('channel', i, 2)])
        FROM range({shop.orders}) AS numbers (i)""",
    "lines": """SELECT key_of(i), place, key_of(draw('product' || place, i, {shop.products})),
        1 + draw('quantity' || place, i, 5)
        FROM (SELECT i, unnest(range(1 + i % 3)) AS place FROM range({shop.orders}) AS numbers (i))""",
}
_TOKEN_LENGTH: Final = 12


def digest(kind: str, number: int) -> str:
    """Return 32 hexadecimal digits that look random, such as the reference of the order with this number."""
    return hashlib.md5(f"{kind}{number}".encode(), usedforsecurity=False).hexdigest()


def token(kind: str, number: int) -> str:
    """Return a shorter text of that sort, such as a customer's name."""
    return digest(kind, number)[:_TOKEN_LENGTH]


@dataclass(frozen=True)
class Shop:
    """The size of the tables and the type of their keys."""

    orders: int
    has_uuids: bool = False

    @property
    def customers(self) -> int:
        return self.orders // 10

    @property
    def products(self) -> int:
        return self.orders // 20

    @property
    def tags(self) -> int:
        return self.orders // 100

    def key_of(self, number: int) -> int | uuid.UUID:
        return uuid.UUID(digest("key", number)) if self.has_uuids else number

    def time_of(self, order: int) -> datetime:
        return OPENING + timedelta(seconds=order * SPAN_S // self.orders)

    def spell(self, sql: str, *, is_postgres: bool) -> str:
        """Fill in the parts of a statement that depend on the keys or on the server."""
        return sql.format(
            key="uuid" if self.has_uuids else "bigint",
            # With another collation, PostgreSQL's index could not serve both a prefix and the order.
            sorted_text='text COLLATE "C"' if is_postgres else "text",
            object="jsonb" if is_postgres else "object AS (coupon text, channel text)",
            coupon="details ->> 'coupon'" if is_postgres else "details['coupon']",
            has_tag="tags @> ARRAY[$1]" if is_postgres else "$1 = ANY(tags)",
        )

    def define_tables(self, *, is_postgres: bool) -> list[str]:
        return [self.spell(f"CREATE TABLE {table}", is_postgres=is_postgres) for table in _TABLES]

    def define_indexes(self, *, is_postgres: bool) -> list[str]:
        return [self.spell(f"CREATE INDEX ON {index}", is_postgres=is_postgres) for index in _INDEXES]

    def write_files(self, directory: Path) -> dict[str, Path]:
        """Return a CSV file for each table. Files that the directory already has are used again."""
        keys = "uuid" if self.has_uuids else "bigint"
        files = {table: directory / f"{table}-{self.orders}-{keys}.csv" for table in _ROWS}
        with duckdb.connect() as generator:
            generator.execute("SET enable_progress_bar = false")
            generator.execute(f"CREATE MACRO token(kind, i) AS md5(kind || i)[:{_TOKEN_LENGTH}]")
            generator.execute("CREATE MACRO draw(kind, i, choices) AS CAST(hash(kind || '/' || i) % choices AS bigint)")
            generator.execute("CREATE MACRO key_of(i) AS " + ("md5('key' || i)::uuid" if self.has_uuids else "i"))
            for table, file in files.items():
                if not file.exists():
                    rows = _ROWS[table].format(shop=self, opening_s=int(OPENING.timestamp()), span_s=SPAN_S)
                    generator.sql(rows).write_csv(str(file), header=False)
        return files
