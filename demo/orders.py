"""The shop's own tables in the first tour: a join across the nodes, and a duplicate that is refused."""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from demo.printing import print_statement, print_title, show_answer
from harness.processes import Node, SqlError

_TABLES: Final = (
    "CREATE TABLE customers (id INT PRIMARY KEY, email TEXT UNIQUE, city TEXT)",
    "CREATE TABLE orders (id INT PRIMARY KEY, customer_id INT, euros INT) CLUSTERED INTO 6 SHARDS",
)
_CITIES: Final = ("Berlin", "Lagos", "Lima", "Osaka")
_CUSTOMERS: Final = [(number, f"c{number}@example.org", _CITIES[number % 7 % 4]) for number in range(200)]
_ORDERS: Final = [(number, number * 31 % len(_CUSTOMERS), 5 + number % 97) for number in range(5000)]
_DUPLICATE_KEY: Final = 4091


def create_tables(node: Node) -> None:
    print_title("Two tables", f"get {len(_CUSTOMERS)} customers, and {len(_ORDERS):,} orders on all three nodes")
    for statement in _TABLES:
        print_statement(f"{statement};")
        node.sql(statement)
    node.sql("INSERT INTO customers VALUES (?, ?, ?)", bulk_args=_CUSTOMERS)
    node.sql("INSERT INTO orders VALUES (?, ?, ?)", bulk_args=_ORDERS)


def find_primary_of_customers(node: Node) -> str:
    """Return the name of the node that checks the addresses. The unique constraint gives that table a single shard."""
    ((name,),) = node.sql("""SELECT node['name'] FROM sys.shards WHERE table_name = 'customers' AND "primary" """)[
        "rows"
    ]
    return str(name)


def show_join(node: Node, remark: str) -> bool:
    """Print the sales of each city, and return True if they are right."""
    print_title("A join", remark)
    amounts = defaultdict(list)
    for _, customer_id, euros in _ORDERS:
        _, _, city = _CUSTOMERS[customer_id]
        amounts[city].append(euros)
    query = (
        "SELECT c.city, count(*) AS orders, sum(o.euros) AS euros\n"
        "FROM orders o JOIN customers c ON c.id = o.customer_id GROUP BY 1 ORDER BY 1"
    )
    return show_answer(node, query, [(city, len(amounts[city]), sum(amounts[city])) for city in sorted(amounts)])


def show_duplicate(node: Node, remark: str) -> bool:
    """Give a new customer an address that is taken. Return True if the constraint refuses it, and nothing is stored."""
    print_title("A duplicate", remark)
    new_id = len(_CUSTOMERS)
    statement = f"INSERT INTO customers VALUES ({new_id}, 'c7@example.org', 'Oslo')"
    print_statement(statement)
    try:
        node.sql(statement)
    except SqlError as error:
        print(f"\n   {error.message}")
        is_refused = error.code == _DUPLICATE_KEY and "customers_email_key" in error.message
    else:
        is_refused = False
    is_right = is_refused and not node.sql("SELECT 1 FROM customers WHERE id = ?", [new_id])["rows"]
    print("   refused, and nothing is stored" if is_right else "   WRONG: the constraint has not refused it")
    return is_right
