"""Lists the shop's statements. Each execution gets other values, so that no result can come from a cache."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

from benchmarks.shop.tables import Shop, digest, token


class Values:
    """Draws parameters. Two servers get the same ones if their seeds are equal."""

    def __init__(self, shop: Shop, seed: str) -> None:
        self._shop = shop
        self._below = random.Random(seed).randrange
        #: New orders get ascending numbers, from a range that no other seed is likely to have.
        self._last_order = (1 + self._below(1_000_000)) * 1_000_000_000
        self._placed = 0
        self.last_buyer = self.customer()

    def order(self) -> object:
        return self._shop.key_of(self._below(self._shop.orders))

    def early_order(self) -> object:
        return self._shop.key_of(self._below(self._shop.orders // 1_000))

    def customer(self) -> object:
        return self._shop.key_of(self._below(self._shop.customers))

    def product(self) -> object:
        return self._shop.key_of(self._below(self._shop.products))

    def reference(self) -> str:
        return digest("reference", self._below(self._shop.orders))

    def of_customer(self, column: str) -> str:
        return token(column, self._below(self._shop.customers))

    def email(self) -> str:
        return f"{self.of_customer('email')}@example.com"

    def tag(self) -> str:
        return f"tag{self._below(self._shop.tags)}"

    def coupon(self) -> str:
        return f"off{self._below(self._shop.customers)}"

    def time(self) -> datetime:
        return self._shop.time_of(self._below(self._shop.orders))

    def month(self) -> list[datetime]:
        start = self.time()
        return [start, start + timedelta(days=30)]

    def new_order(self) -> list[object]:
        self._last_order += 1
        self._placed += 1
        self.last_buyer = self.customer()
        created = self._shop.time_of(self._shop.orders + self._placed) + timedelta(milliseconds=self._below(1_000))
        return [self._shop.key_of(self._last_order), digest("reference", self._last_order), self.last_buyer, created]


@dataclass(frozen=True)
class Statement:
    """A text for :meth:`Shop.spell`, and the function that draws its parameters."""

    sql: str
    draw: Callable[[Values], Sequence[object]]
    #: The rows of parameters that are sent as one batch.
    batch: int = 1
    #: A statement that follows at once, and is timed together with this one.
    then: Statement | None = None


_LATEST_ORDERS: Final = (
    "SELECT id, reference, state, total, address FROM orders WHERE customer_id = $1 ORDER BY created DESC LIMIT 20"
)
_NEW_ORDER: Final = """INSERT INTO orders (id, reference, customer_id, created, state, total, address)
    VALUES ($1, $2, $3, $4, 'open', 100, 'the counter')"""

READS: Final = {
    "an order by its key": Statement(
        "SELECT id, reference, state, total, address FROM orders WHERE id = $1", lambda values: [values.order()]
    ),
    "an order by its reference": Statement(
        "SELECT id, state, total, address FROM orders WHERE reference = $1", lambda values: [values.reference()]
    ),
    "a customer by email or phone": Statement(
        "SELECT id, name FROM customers WHERE email = $1 OR phone = $2 ORDER BY id",
        lambda values: [values.email(), values.of_customer("phone")],
    ),
    "names with a prefix": Statement(
        "SELECT id, name FROM customers WHERE name LIKE $1 ORDER BY name LIMIT 10",
        lambda values: [values.of_customer("name")[:4] + "%"],
    ),
    "products with a tag": Statement(
        "SELECT id, title FROM products WHERE {has_tag} ORDER BY id", lambda values: [values.tag()]
    ),
    "orders with a coupon": Statement(
        "SELECT id, total FROM orders WHERE {coupon} = $1 ORDER BY id", lambda values: [values.coupon()]
    ),
    "a customer's latest orders": Statement(_LATEST_ORDERS, lambda values: [values.customer()]),
    "the next page": Statement(
        "SELECT id, reference, total FROM orders WHERE id > $1 ORDER BY id LIMIT 50", lambda values: [values.order()]
    ),
    "the lines of 20 orders": Statement(
        f"""SELECT order_id, place, quantity FROM lines
        WHERE order_id IN ({", ".join(f"${number}" for number in range(1, 21))}) ORDER BY order_id, place""",
        lambda values: [values.order() for _ in range(20)],
    ),
    "an order with its customer": Statement(
        "SELECT total, name FROM orders JOIN customers ON customers.id = customer_id WHERE orders.id = $1",
        lambda values: [values.order()],
    ),
    "an order with its products": Statement(
        """SELECT total, quantity, title FROM orders JOIN lines ON order_id = orders.id
        JOIN products ON products.id = product_id WHERE orders.id = $1 ORDER BY place""",
        lambda values: [values.order()],
    ),
    "what an email has bought": Statement(
        """SELECT orders.id, title FROM customers JOIN orders ON customer_id = customers.id
        JOIN lines ON order_id = orders.id JOIN products ON products.id = product_id
        WHERE email = $1 ORDER BY orders.id, title""",
        lambda values: [values.email()],
    ),
    "a page of orders with names": Statement(
        """SELECT orders.id, total, name FROM orders LEFT JOIN customers ON customers.id = customer_id
        WHERE created < $1 ORDER BY created DESC LIMIT 25""",
        lambda values: [values.time()],
    ),
    "a page of customers with counts": Statement(
        """SELECT id, (SELECT count(*) FROM orders WHERE customer_id = customers.id) FROM customers
        WHERE id >= $1 ORDER BY id LIMIT 20""",
        lambda values: [values.customer()],
    ),
    "a product's buyers": Statement(
        """SELECT customer_id FROM orders WHERE id IN (SELECT order_id FROM lines WHERE product_id = $1)
        ORDER BY customer_id""",
        lambda values: [values.product()],
    ),
}
#: Further shapes, which have their own mean, so that tuning for the reads above would show.
OTHER_READS: Final = {
    "an email in any case": Statement(
        "SELECT * FROM customers WHERE lower(email) = lower($1)", lambda values: [values.email().upper()]
    ),
    "a page of one country's orders": Statement(
        """SELECT orders.id, name FROM orders JOIN customers ON customers.id = customer_id
        WHERE country = 'country 7' AND created >= $1 ORDER BY created LIMIT 5""",
        lambda values: [values.time()],
    ),
    "five customers' last orders": Statement(
        """SELECT name, total FROM customers, LATERAL (
            SELECT total FROM orders WHERE customer_id = customers.id ORDER BY created DESC LIMIT 1) AS last_order
        WHERE email = ANY($1) ORDER BY name""",
        lambda values: [[values.email() for _ in range(5)]],
    ),
    "a customer's spending by state": Statement(
        """SELECT state, count(*), sum(quantity * price) FROM orders JOIN lines ON order_id = orders.id
        JOIN products ON products.id = product_id WHERE customer_id = $1 GROUP BY state ORDER BY state""",
        lambda values: [values.customer()],
    ),
    "a customer's orders of one line": Statement(
        """SELECT id FROM orders WHERE customer_id = $1
        AND NOT EXISTS (SELECT 1 FROM lines WHERE order_id = orders.id AND place > 0) ORDER BY id""",
        lambda values: [values.customer()],
    ),
}
REPORTS: Final = {
    "a month by country": Statement(
        """SELECT country, sum(total) FROM orders JOIN customers ON customers.id = customer_id
        WHERE created >= $1 AND created < $2 GROUP BY country ORDER BY country""",
        Values.month,
    ),
    "the best products": Statement(
        """SELECT product_id, sum(quantity) AS sold FROM lines WHERE order_id > $1
        GROUP BY product_id ORDER BY sold DESC, product_id LIMIT 10""",
        lambda values: [values.early_order()],
    ),
}
WRITES: Final = {
    "a new order": Statement(_NEW_ORDER, Values.new_order),
    "an update by key": Statement(
        "UPDATE orders SET total = total + 10 WHERE id = $1", lambda values: [values.order()]
    ),
    "an update by reference": Statement(
        "UPDATE orders SET state = 'paid' WHERE reference = $1", lambda values: [values.reference()]
    ),
    "an update of a customer's orders": Statement(
        "UPDATE orders SET address = 'unknown' WHERE customer_id = $1", lambda values: [values.customer()]
    ),
    "deleting an order's lines": Statement("DELETE FROM lines WHERE order_id = $1", lambda values: [values.order()]),
    "a new order, then the list": Statement(
        _NEW_ORDER, Values.new_order, then=Statement(_LATEST_ORDERS, lambda values: [values.last_buyer])
    ),
    "200 upserts of old orders": Statement(
        "INSERT INTO orders (id, total) VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET total = excluded.total",
        lambda values: [values.order(), 1],
        batch=200,
    ),
}
#: What another client does in turn while rows change. Each statement writes one row.
CHANGES: Final = (
    WRITES["a new order"],
    WRITES["an update by key"],
    Statement("UPDATE customers SET visits = visits + 1 WHERE id = $1", lambda values: [values.customer()]),
    WRITES["an update by key"],
    Statement("UPDATE products SET price = price - 1 WHERE id = $1", lambda values: [values.product()]),
    Statement("UPDATE lines SET quantity = 9 WHERE order_id = $1 AND place = 0", lambda values: [values.order()]),
)
#: Every write changes one of these totals, so they show that two servers have done the same.
TOTALS: Final = Statement(
    """SELECT state, address = 'unknown', count(*), sum(total), (SELECT sum(quantity) FROM lines)
    FROM orders GROUP BY 1, 2 ORDER BY 1, 2""",
    lambda values: [],
)
