"""An application that takes payments through PgBouncer, and retries as docs/reference/errors.md says."""

import time

from tests.soak.ledger import Ledger
from tests.soak.pool import try_with_connection

TABLES = (
    "CREATE TABLE app.payments (id BIGINT PRIMARY KEY, receipt BIGSERIAL, time TIMESTAMPTZ, cents INT, state TEXT)",
    "CREATE TABLE app.stock (product TEXT PRIMARY KEY, amount INT)",
)


class Application:
    def __init__(self, dsn, incidents):
        self.ledger = Ledger("app.payments", key="id || ':' || cents", where="state = 'paid'")
        self.retries = 0
        self._dsn = dsn
        self._incidents = incidents
        self._payment_id = 1
        self._stock = {}

    def work(self):
        """Take one payment and update the stock. After an error that may be retried, the next call repeats that."""
        if not all(try_with_connection(self._dsn, step) for step in (self._take_payment, self._update_stock)):
            self.retries += 1

    def _take_payment(self, connection):
        payment_id = self._payment_id
        cents = 100 + payment_id * 7
        sent_at = time.time()
        with connection.transaction():
            connection.execute(
                "INSERT INTO payments (id, time, cents, state) VALUES (%s, now(), %s, 'open') ON CONFLICT DO NOTHING",
                [payment_id, cents],
            )
            connection.execute("UPDATE payments SET state = 'paid' WHERE id = %s", [payment_id])
            found = connection.execute("SELECT id, state FROM payments WHERE cents = %s", [cents]).fetchall()
        self.ledger.record(f"{payment_id}:{cents}", sent_at=sent_at, is_acknowledged=True)
        self._payment_id += 1
        assert found == [(payment_id, "paid")], f"The block that has written payment {payment_id} reads {found}."

    def _update_stock(self, connection):
        wanted = dict.fromkeys(self._stock, 500) | dict.fromkeys(self._incidents.list_active(), 3)
        for product, amount in sorted(wanted.items() - self._stock.items()):
            connection.execute(
                "INSERT INTO stock VALUES (%s, %s) ON CONFLICT (product) DO UPDATE SET amount = excluded.amount",
                [product, amount],
            )
            self._stock[product] = amount


def find_repeated_receipts(node):
    """Describe the numbers that the sequence has given twice, as it might after an upgrade, a crash or a restore."""
    rows = node.sql("SELECT receipt FROM app.payments GROUP BY 1 HAVING count(*) > 1 LIMIT 5")["rows"]
    if rows:
        yield f"Several payments have the receipts {rows}."
