"""Compares primary key lookups (one and a hundred keys) and SELECT 1 with PostgreSQL, over the PostgreSQL protocol."""

from __future__ import annotations

import random
from functools import partial

from benchmarks.common import Claim
from benchmarks.side_by_side import Server, both_servers, check_same, compare, median_turn, pgbench_turn

ROWS = 1_000_000
KEYS = 100
SCRIPT = f"\\set id random(1, {ROWS})\nSELECT id, name, value FROM bench_keys WHERE id = :id;\n"
FILL = (
    f"INSERT INTO bench_keys (id, name, value) SELECT i, 'name ' || i, i / 7.0 FROM generate_series(1, {ROWS}) AS t(i)"
)


def fill(server: Server) -> None:
    server.create_table("bench_keys", "id INTEGER PRIMARY KEY, name TEXT, value DOUBLE PRECISION")
    with server.connect() as connection:
        connection.execute(FILL.encode())
    server.settle("bench_keys")


def run() -> list[Claim]:
    with both_servers() as servers:
        for server in servers:
            fill(server)
        check_same(servers, "SELECT count(*) FROM bench_keys")
        compared = partial(compare, servers=servers)
        claims = [
            compared(
                "SELECT 1, p50",
                measure=lambda server: pgbench_turn(server, "SELECT 1;\n", clients=1),
                unit="µs",
                aim=1.5,
                is_upper_bound=True,
            ),
            compared(
                "row by its key, p50",
                measure=lambda server: pgbench_turn(server, SCRIPT, clients=1),
                unit="µs",
                aim=1.5,
                is_upper_bound=True,
            ),
            compared(
                "the same, key in its text, p50",
                measure=lambda server: pgbench_turn(server, SCRIPT, clients=1, mode="simple"),
                unit="µs",
                aim=1.5,
                is_upper_bound=True,
            ),
        ]
        for clients, aim in ((8, 0.8), (64, 1.0)):
            claims.append(
                compared(
                    f"rows by their keys, {clients} connections",
                    measure=partial(pgbench_turn, script=SCRIPT, clients=clients),
                    unit="/s",
                    aim=aim,
                    is_upper_bound=False,
                )
            )
        chance = random.Random(0)
        keys = [[str(key).encode() for key in chance.sample(range(1, ROWS + 1), KEYS)] for _ in range(50)]
        places = ", ".join(f"${place}" for place in range(1, KEYS + 1))
        for condition, parameters in (
            (f"IN ({places})", [tuple(row) for row in keys]),
            ("= ANY($1)", [(b"{" + b",".join(row) + b"}",) for row in keys]),
        ):
            text = f"SELECT id, name, value FROM bench_keys WHERE id {condition}"
            claims.append(
                compared(
                    f"{KEYS} rows, id {condition[:9]}, p50",
                    measure=partial(median_turn, text=text, parameters=parameters, rows=KEYS),
                    unit="µs",
                    aim=1,
                    is_upper_bound=True,
                )
            )
        return claims
