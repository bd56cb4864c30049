"""Moves money between accounts on different shards, while a second session keeps adding up the balances."""

from __future__ import annotations

import random
import threading
from collections import Counter
from collections.abc import Callable
from typing import Final

import psycopg

from demo.printing import print_rows, print_statement, print_title
from harness.processes import Node

_ACCOUNTS: Final = 60
_OPENING_BALANCE: Final = 1000
_TOTAL: Final = _ACCOUNTS * _OPENING_BALANCE
_TABLE: Final = "CREATE TABLE accounts (id INT PRIMARY KEY, euros INT) CLUSTERED INTO 6 SHARDS"
_WITHDRAW: Final = "UPDATE accounts SET euros = euros - %s WHERE id = %s"
_DEPOSIT: Final = "UPDATE accounts SET euros = euros + %s WHERE id = %s"
_SUM: Final = "SELECT sum(euros) FROM accounts"
#: The pause between two transfers or sums, which leaves the processors to the rest of the tour.
_PAUSE_S: Final = 0.05


def create_accounts(node: Node) -> None:
    print_title("Transactions", f"move money between {_ACCOUNTS} accounts, which hold {_TOTAL:,} euros in all")
    print_statement(f"{_TABLE};\nSET transactions = on;")
    print_statement(f"BEGIN;\n{_WITHDRAW % (25, 7)};\n{_DEPOSIT % (25, 42)};\nCOMMIT;")
    node.sql(_TABLE)
    node.sql("INSERT INTO accounts VALUES (?, ?)", bulk_args=[(n, _OPENING_BALANCE) for n in range(_ACCOUNTS)])
    with _connect(node) as session:
        _transfer(session, euros=25, payer=7, payee=42)


def _connect(node: Node) -> psycopg.Connection:
    return psycopg.connect(node.dsn, autocommit=True, options="-c transactions=on")


def _transfer(session: psycopg.Connection, *, euros: int, payer: int, payee: int) -> None:
    with session.transaction():
        session.execute(_WITHDRAW, (euros, payer))
        session.execute(_DEPOSIT, (euros, payee))


class Bank:
    """Makes transfers on one thread and sums on another, from the start of a ``with`` block to its end."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._is_over = threading.Event()
        self._threads = [
            threading.Thread(target=self._repeat, args=(step,)) for step in (self._make_transfer, self._add_up)
        ]
        self.commits = 0
        #: How often each total was seen.
        self._totals = Counter[int]()
        self._errors: list[psycopg.Error] = []

    def __enter__(self) -> Bank:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def _repeat(self, step: Callable[[psycopg.Connection], None]) -> None:
        with _connect(self._node) as session:
            while not self._is_over.wait(_PAUSE_S):
                try:
                    step(session)
                except psycopg.Error as error:  # A transfer that held a lock on the lost node is rolled back.
                    self._errors.append(error)

    def _make_transfer(self, session: psycopg.Connection) -> None:
        payer, payee = random.sample(range(_ACCOUNTS), 2)
        _transfer(session, euros=random.randint(1, 50), payer=payer, payee=payee)
        self.commits += 1

    def _add_up(self, session: psycopg.Connection) -> None:
        ((total,),) = session.execute(_SUM).fetchall()
        self._totals[total] += 1

    def show_totals(self, commits_before_the_loss: int) -> bool:
        """Print the totals that were seen. Return True if they never changed, and the transfers survived the loss."""
        with _connect(self._node) as session:
            self._add_up(session)
        later_commits = self.commits - commits_before_the_loss
        print_title("The money", f"moved in {self.commits} transactions, {later_commits} of them after the kill")
        print_statement(_SUM)
        print()
        print_rows(("total", "times seen"), sorted(self._totals.items()))
        for sqlstate, count in Counter(error.sqlstate for error in self._errors).items():
            print(f"   Statements that failed with SQLSTATE {sqlstate}: {count}")
        if set(self._totals) != {_TOTAL}:
            print("   WRONG: the total has changed")
            return False
        if later_commits == 0:
            print("   WRONG: the transfers have stopped")
            return False
        print("   the total never changed")
        return True
