"""Measures searches for points and polygons, beside the earlier version and beside PostGIS."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

import numpy as np

from benchmarks.common import Claim
from benchmarks.search.postgres import start_postgis
from benchmarks.search.versions import TURNS_MAX, Query, Server, Versions, have_same_rows

POINTS: Final = 100_000
POLYGONS: Final = 3_000
_KINDS: Final = 20
_MOVED_ROWS: Final = 20
_ANGLES: Final = np.arange(21) % 20 * np.pi / 10
_CIRCLE: Final = 0.2 * np.column_stack([np.cos(_ANGLES), np.sin(_ANGLES)])


def run(versions: Versions) -> Iterator[Claim]:
    scale = versions.options.scale
    places = np.random.default_rng(3).uniform((0, 40), (20, 55), (scale(POINTS, least=2 * TURNS_MAX), 2)).round(5)

    def point(number: int) -> str:
        return "POINT ({} {})".format(*places[number])

    def polygon(number: int) -> str:
        return f"POLYGON (({', '.join(f'{x:.5f} {y:.5f}' for x, y in (_CIRCLE + places[number]).tolist())}))"

    shops = [(number, number % _KINDS, place) for number, place in enumerate(places.tolist())]
    zones = [(number, polygon(number)) for number in range(scale(POLYGONS, least=TURNS_MAX))]
    versions.create("shops", "id int PRIMARY KEY, kind int, p geo_point")
    versions.create("zones", "id int PRIMARY KEY, g geo_shape")
    yield versions.load("places: loading points", "shops", shops, is_merged=True)
    yield versions.load("places: loading polygons", "zones", zones, is_merged=True)

    def move(server: Server, turn: int) -> None:
        numbers = np.random.default_rng(turn).integers(len(shops), size=(_MOVED_ROWS, 2)).tolist()
        moved = [(places[near] + (0.01, 1e-6 * number % 0.01), number) for near, number in numbers]
        server.bulk("UPDATE shops SET p = ? WHERE id = ?", moved)
        server.bulk("UPDATE zones SET g = ? WHERE id = ?", [(polygon(near), n % len(zones)) for near, n in numbers])
        server.sql("REFRESH TABLE shops, zones")

    searches = _list_searches(point, polygon)
    queries = [query for query, _ in searches]
    # At larger sizes, each query costs the earlier version several seconds.
    yield from versions.ask("places", queries if len(shops) <= POINTS else queries[:3])
    with start_postgis(shops=shops, zones=zones) as postgis:
        if postgis is not None:
            yield from postgis.ask(versions, "places", [*searches, *_list_joins()])
    yield from versions.ask("places", queries[:3], update=move)


def _list_searches(point: Callable[[int], str], polygon: Callable[[int], str]) -> list[tuple[Query, str]]:
    """Return each query with its form for PostGIS, where ``false`` chooses the sphere that ``distance`` uses."""

    def query(title: str, rest: str, aim: float, argument: Callable[[int], Any] = point) -> Query:
        return Query(title, f"SELECT id FROM {rest}", lambda turn: [argument(turn)], aim, have_same_rows)

    pairs = [
        (
            query("within 10 km", "shops WHERE distance(p, ?) < 10000", 0.02),
            "shops WHERE ST_DWithin(sphere, %s::geography, 10000, false)",
        ),
        (
            query("the ten nearest", "shops ORDER BY distance(p, ?) LIMIT 10", 0.03),
            "shops ORDER BY sphere <-> %s::geography LIMIT 10",
        ),
        (
            query("the polygons of a point", "zones WHERE MATCH (g, ?)", 0.02),
            "zones WHERE ST_Intersects(g, %s::geometry)",
        ),
        (
            query("the points in a polygon", "shops WHERE within(p, ?)", 0.5, polygon),
            "shops WHERE ST_Intersects(%s::geometry, p)",
        ),
        (
            query("the polygons that meet another", "zones WHERE intersects(?, g)", 0.02, polygon),
            "zones WHERE ST_Intersects(%s::geometry, g)",
        ),
        (
            query("of one kind within 50 km", "shops WHERE kind = 3 AND 50000 >= distance(?, p)", 0.3),
            "shops WHERE kind = 3 AND ST_DWithin(sphere, %s::geography, 50000, false)",
        ),
        (
            query("the ten nearest of half the kinds", "shops WHERE kind < 10 ORDER BY distance(?, p) LIMIT 10", 0.03),
            "shops WHERE kind < 10 ORDER BY sphere <-> %s::geography LIMIT 10",
        ),
    ]
    return [(ours, f"SELECT id FROM {theirs}") for ours, theirs in pairs]


def _list_joins() -> list[tuple[Query, str]]:
    """Return the joins, for which the earlier version would need hours."""
    inside = "within(s.p, z.g)", "ST_Intersects(z.g, s.p)"
    joins = {
        "points counted by polygon": (
            "SELECT z.id, count(*) FROM shops s JOIN zones z ON {} WHERE z.id < 3000 GROUP BY 1",
            *inside,
        ),
        "points with their polygons": (
            "SELECT count(*), sum(s.id - z.id) FROM shops s LEFT JOIN zones z ON {} WHERE s.id < 20000",
            *inside,
        ),
        "pairs within 2 km": (
            "SELECT count(*), sum(b.id - a.id) FROM shops a JOIN shops b ON {} AND a.id < b.id WHERE a.id < 5000",
            "distance(a.p, b.p) < 2000",
            "ST_DWithin(a.sphere, b.sphere, 2000, false)",
        ),
    }
    return [
        (Query(title, sql.format(ours), lambda _: [], check=have_same_rows), sql.format(theirs))
        for title, (sql, ours, theirs) in joins.items()
    ]
