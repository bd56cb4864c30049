"""Compares searches for random places with the exact tests of all rows, and with a model that shares no code with them.

The model measures the angle between vectors. It knows no date line: its longitudes simply run on beyond 180.
"""

from __future__ import annotations

import json
import math
import random
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import numpy as np
import pytest
import shapely

from cratepy.errors import CrateError
from cratepy.execution.engine.search import runs
from cratepy.execution.engine.search.join_index import JoinIndex
from cratepy.execution.writes import block_writer, updater
from cratepy.functions.scalar.geo import shape_kernels
from tests import effort
from tests.execution.scan.test_series_filters import Run, connect
from tests.named_limits import limits
from tests.simulation.nodes.scripts import LocalNode, run_local_script

#: The centre of each region, and how far it extends to the east and to the north.
_REGIONS: Final = {
    "a town": (16.37, 48.2, 0.01, 0.01),
    "the date line": (180, -17, 4, 4),
    "the north pole": (180, 89, 179, 1),
    "the south": (-170, -45, 170, 45),
}
_COLUMNS: Final = "id int, kind int, p geo_point, g geo_shape, reach double, o object AS (p geo_point)"


@dataclass(frozen=True)
class Row:
    id: int
    point: Any
    shape: Any
    reach: float | None


def measure(first: Any, second: Any) -> float:
    """Return the metres between two points, or NaN if one is NULL."""
    if first is None or second is None:
        return math.nan
    a, b = (
        (math.cos(y) * math.cos(x), math.cos(y) * math.sin(x), math.sin(y))
        for x, y in np.radians(shapely.get_coordinates([first, second])).tolist()
    )
    return 2 * 6_371_008.7714 * math.atan2(math.dist(a, b), math.dist(a, [-part for part in b]))


class Generator:
    def __init__(self, region: str, seed: int) -> None:
        self.chance = random.Random(f"{region} {seed}")
        self._x, self._y, self._width, self._height = _REGIONS[region]

    def point(self, share: float = 1) -> Any:
        draw = self.chance.uniform
        return shapely.Point(self._x + self._width * draw(-share, share), self._y + self._height * draw(-share, share))

    def radius(self) -> float:
        return 111_000 * self._height * self.chance.choice((0.1, 0.5, 1, 3)) * self.chance.uniform(0.5, 1.5)

    def star(self) -> Any:
        """Return a concave polygon, which may have a hole."""
        centre, size = self.point(0.4), self.chance.choice((0.05, 0.3, 0.55))
        rings = []
        for least, most in ((0.4, 1), (0.1, 0.3))[: self.chance.randint(1, 2)]:
            angles = np.linspace(0, 2 * math.pi, 12, endpoint=False)[:: self.chance.choice((1, -1))]
            radii = np.array([size * self.chance.uniform(least, most) for _ in angles])
            xs, ys = self._width * radii * np.cos(angles), self._height * radii * np.sin(angles)
            rings.append(np.column_stack([centre.x + xs, centre.y + ys]))
        return shapely.Polygon(rings[0], rings[1:])

    def shape(self) -> Any:
        lines = [shapely.LineString([self.point(0.45) for _ in range(3)]) for _ in range(2)]
        points = [self.point(0.5), self.point(0.5)]
        several = shapely.MultiLineString(lines), shapely.MultiPoint(points), self.star().union(self.star())
        collection = shapely.GeometryCollection([lines[0], points[0]])
        return self.chance.choice([self.star(), self.star(), lines[0], points[0], collection, *several])

    def row(self, number: int) -> Row:
        values = self.point(), self.shape(), self.radius()
        return Row(number, *(value if self.chance.random() > 0.05 else None for value in values))

    def write(self, place: Any, kind: str = "geo_shape") -> str:
        """Return a literal in WKT or GeoJSON. Some shapes get heights."""
        if place is None:
            return "NULL"
        is_wkt = kind == "geo_point" or self.chance.random() < 0.5
        place = place if is_wkt else shapely.orient_polygons(place)  # GeoJSON prescribes the direction of rings.
        place = shapely.transform(place, lambda xy: xy - np.round(xy / 360) * 360)
        if kind == "geo_shape" and self.chance.random() < 0.3:
            place = shapely.force_3d(place, 812.5)
        return f"'{place.wkt if is_wkt else json.dumps(place.__geo_interface__)}'::{kind}"

    def write_row(self, row: Row) -> str:
        point = self.write(row.point, "geo_point")
        return f"({row.id}, {row.id % 3}, {point}, {self.write(row.shape)}, {row.reach or 'NULL'}, {{p = {point}}})"


async def load(run: Run, generator: Generator, count: int) -> list[Row]:
    """Fill a table with merged, deleted and fresh rows. The boxes are cached before the rows change."""
    rows = [generator.row(number) for number in range(count)]
    await run(f"CREATE TABLE t ({_COLUMNS}) CLUSTERED INTO 2 SHARDS")
    await run("SET force_optimizations = on")
    await run(f"INSERT INTO t VALUES {', '.join(map(generator.write_row, rows[20:]))}")
    await run("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
    await run("REFRESH TABLE t")
    await run("SELECT id FROM t WHERE kind = 1 AND distance(p, [0, 0]) < 1e8 AND intersects(g, 'POINT (0 0)')")
    await run("DELETE FROM t WHERE id % 7 = 0")
    await run(f"INSERT INTO t VALUES {', '.join(map(generator.write_row, rows[:20]))}")
    await run("REFRESH TABLE t")
    return [row for row in rows if row.id < 20 or row.id % 7]


async def compare(run: Run, sql: str, wanted: list[Any], path: str) -> None:
    for closed in (path, ""):
        await run(f"SET closed_access_paths = '{closed}'")
        assert await run(sql) == wanted, (sql, closed)


def list_searches(generator: Generator, rows: list[Row]) -> Iterator[tuple[str, list[Row]]]:
    """Yield the ends of queries, with the rows that they find."""
    point, radius, star, shape = generator.point(0.9), generator.radius(), generator.star(), generator.shape()
    centre, area, other = generator.write(point, "geo_point"), generator.write(star), generator.write(shape)
    metres = {row.id: measure(row.point, point) for row in rows}
    conditions = {
        f"distance(p, {centre}) < {radius}": lambda row: metres[row.id] < radius,
        f"{radius / 1000} >= distance({centre}, o['p']) / 1000": lambda row: metres[row.id] <= radius,
        f"within(p, {area})": lambda row: star.covers(row.point),
        f"within(p, {area}) OR distance(p, {centre}) < {radius}": (
            lambda row: star.covers(row.point) or metres[row.id] < radius
        ),
        f"within({centre}, g)": lambda row: point.intersects(row.shape),
        f"within(g, {area})": lambda row: star.covers(row.shape),
        f"intersects({other}, g)": lambda row: shape.intersects(row.shape),
        f"MATCH (g, {area}) USING disjoint": lambda row: star.disjoint(row.shape),
    }
    filters = [("true", lambda _: True), ("kind = 1", lambda n: n % 3 == 1), ("id % 4 > kind", lambda n: n % 4 > n % 3)]
    for condition, holds in conditions.items():
        further, passes = generator.chance.choice(filters)
        yield f"WHERE ({condition}) AND {further} ORDER BY id", [row for row in rows if holds(row) and passes(row.id)]
    ranked = sorted(rows, key=lambda row: math.inf if row.point is None else metres[row.id])
    for further, passes in filters:
        limit, offset = generator.chance.choice(((1, 0), (3, 2), (10, 0), (len(rows) - 2, 0)))
        page = [row for row in ranked if passes(row.id)][offset : offset + limit]
        yield f"WHERE {further} ORDER BY distance(p, {centre}), id LIMIT {limit} OFFSET {offset}", page


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=8))
@pytest.mark.parametrize("region", _REGIONS)
def test_searches_find_the_rows_of_the_model(
    region: str, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 32)
    monkeypatch.setattr(limits, "TESTED_SHAPES_MAX", 5)

    async def script(node: LocalNode) -> None:
        run, generator = connect(node), Generator(region, seed)
        rows = await load(run, generator, 150)
        for _ in range(effort.choose(short=1, long=3)):
            for search, found in list_searches(generator, rows):
                wanted = [(row.id,) for row in found]
                await compare(run, f"SELECT id FROM t {search}", wanted, "bounding_boxes")
                if search.endswith("BY id"):
                    some = await run(f"SELECT id FROM t {search.removesuffix('ORDER BY id')} LIMIT 7")
                    assert len(some) == len(set(some) & set(wanted)) == min(7, len(wanted)), search

    run_local_script(script, tmp_path)


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=8))
@pytest.mark.parametrize("region", _REGIONS)
def test_joins_find_the_pairs_of_the_model(region: str, seed: int, tmp_path: Path) -> None:
    generator = Generator(region, seed)
    radius = generator.radius()
    conditions = {
        "within(a.p, b.g)": lambda a, b: shapely.intersects(a.point, b.shape),
        "within(b.p, a.g) AND a.kind = b.kind": (
            lambda a, b: shapely.intersects(b.point, a.shape) and a.id % 3 == b.id % 3
        ),
        "intersects(a.g, b.g) AND a.id < b.id": lambda a, b: a.id < b.id and shapely.intersects(a.shape, b.shape),
        f"distance(a.p, b.p) < {radius} AND a.id <> b.id": lambda a, b: (
            a is not b and measure(a.point, b.point) < radius
        ),
        "b.reach >= distance(b.p, a.p)": lambda a, b: measure(a.point, b.point) <= (b.reach or -1),
        # The point cannot be computed for the rows that the first term excludes.
        "a.kind * b.kind <> 0 AND within(CASE WHEN 2 / a.kind > 0 THEN a.p END, b.g)": (
            lambda a, b: a.id * b.id % 3 and shapely.intersects(a.point, b.shape)
        ),
        # The radius cannot be computed for the rows that the first term excludes.
        "a.kind * b.kind <> 0 AND distance(a.p, b.p) < b.reach * (2 / b.kind)": (
            lambda a, b: a.id * b.id % 3 and measure(a.point, b.point) < (b.reach or -1) * (2 // (b.id % 3))
        ),
    }

    async def script(node: LocalNode) -> None:
        run = connect(node)
        rows = await load(run, generator, 45)
        for condition, holds in conditions.items():
            partners = {a.id: [b.id for b in rows if holds(a, b)] for a in rows}.items()
            queries = {
                "SELECT a.id, b.id FROM t a JOIN t b ON {} ORDER BY 1, 2": [(a, b) for a, ids in partners for b in ids],
                "SELECT a.id, b.id FROM t a LEFT JOIN t b ON {} ORDER BY 1, 2": [
                    (a, b) for a, ids in partners for b in ids or [None]
                ],
                "SELECT a.id, count(b.id) FROM t a LEFT JOIN t b ON {} GROUP BY 1 ORDER BY 1": [
                    (a, len(ids)) for a, ids in partners
                ],
                "SELECT id, (SELECT max(b.id) FROM t b WHERE {}) FROM t a ORDER BY 1": [
                    (a, max(ids, default=None)) for a, ids in partners
                ],
                "SELECT id FROM t a WHERE NOT EXISTS (SELECT 1 FROM t b WHERE {}) ORDER BY 1": [
                    (a,) for a, ids in partners if not ids
                ],
            }
            for query in generator.chance.sample(list(queries), effort.choose(short=1, long=5)):
                await compare(run, sql := query.format(condition), queries[query], "range_joins")
            assert "range_joins: taken" in (await run(f"EXPLAIN ANALYZE {sql}"))[-1][0], sql

    run_local_script(script, tmp_path)


@pytest.mark.parametrize("region", _REGIONS)
def test_each_row_finds_its_nearest_points(region: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runs, "TESTED_PAIRS_MAX", 500)
    conditions = {
        "true": lambda a, b: True,
        "a.kind = b.kind AND a.id <> b.id": lambda a, b: a != b and a % 3 == b % 3,
        "b.id > a.id AND a.kind > 0": lambda a, b: b > a and a % 3,
    }
    queries = (
        "SELECT a.id, x.id FROM t a LEFT JOIN LATERAL (SELECT id FROM t b WHERE {0} ORDER BY {1} LIMIT {2}) x ON true",
        "SELECT a, b FROM (SELECT a.id AS a, b.id AS b, row_number() OVER (PARTITION BY a.id ORDER BY {1}) AS n"
        " FROM t a LEFT JOIN t b ON {0}) x WHERE n <= {2}",
    )

    async def script(node: LocalNode) -> None:
        run, generator = connect(node), Generator(region, 0)
        rows = await load(run, generator, 70)
        for condition, holds in conditions.items():
            limit, wanted = generator.chance.choice((1, 4)), []
            for a in rows:
                ranked = sorted((min(math.inf, measure(a.point, b.point)), b.id) for b in rows if holds(a.id, b.id))
                wanted += sorted((a.id, b) for _, b in ranked[:limit]) or [(a.id, None)]
            for query in generator.chance.sample(queries, effort.choose(short=1, long=2)):
                sql = query.format(condition, "distance(b.p, a.p) / 1000, b.id", limit)
                assert await run(f"{sql} ORDER BY 1, 2") == wanted, sql

    run_local_script(script, tmp_path)


def test_only_the_nearest_points_and_their_ties_are_sorted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    found, find = [], JoinIndex.find_candidates
    monkeypatch.setattr(JoinIndex, "find_candidates", lambda *given: found.append(some := find(*given)) or some)

    async def script(node: LocalNode) -> None:
        run = connect(node)
        await run("CREATE TABLE t AS SELECT n, [n / 3 * 0.1, 5]::geo_point AS p FROM generate_series(0, 599) AS g (n)")
        await run("REFRESH TABLE t")
        nearest = "SELECT n FROM t b ORDER BY distance(a.p, b.p), n DESC LIMIT 1"
        assert await run(f"SELECT ({nearest}) FROM t a ORDER BY a.n") == [(n // 3 * 3 + 2,) for n in range(600)]
        assert 0 < sum((some.ends - some.starts).sum() for some in found) <= 3 * 600

    run_local_script(script, tmp_path)


def test_heights_wait_for_older_nodes(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql("CREATE TABLE t (id int PRIMARY KEY, g geo_shape, a geo_shape[], o object AS (g geo_shape))")
        for number, (column, value) in enumerate((("g", "'%s'"), ("a", "['%s']"), ("o", "{g = '%s'}"))):
            insert = f"INSERT INTO t (id, {column}) VALUES (%s, {value})"
            high = "LINESTRING (0 0, 1 1 5)"
            statements = insert % (number + 10, high), f"UPDATE t SET {column} = {value % high} WHERE id = {number}"
            with pytest.MonkeyPatch.context() as patch:
                for module in (block_writer, updater):
                    patch.setattr(module, "lowest_protocol_level", lambda _: 21)
                assert await node.sql(insert % (number, "POINT (1 1)")) == 1
                for statement in statements:
                    with pytest.raises(CrateError, match="A shape with heights"):
                        await node.sql(statement)
            assert [await node.sql(statement) for statement in statements] == [1, 1]
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(node.statements.for_sessions.compiler, "protocol_level", lambda: 21)
            for definition in (
                f"ALTER TABLE t ADD COLUMN h geo_shape DEFAULT '{high}'",
                f"CREATE VIEW v AS SELECT '{high}'::geo_shape AS g",
            ):
                with pytest.raises(CrateError, match="A shape with heights"):
                    await node.sql(definition)

    run_local_script(script, tmp_path)


def test_an_earlier_view_finds_a_wide_polygon_that_was_stored_without_an_orientation(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        box = shapely.box(-170, -80, 170, 80)
        await node.sql("CREATE TABLE t (g geo_shape)")
        await node.sql(f"INSERT INTO t VALUES ('{shapely.to_geojson(box)}'), ('{box.wkt}')")
        await node.sql("REFRESH TABLE t")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(node.statements.for_sessions.compiler, "protocol_level", lambda: 21)
            await node.sql(f"CREATE VIEW v AS SELECT g FROM t WHERE g IN ('{box.wkt}', 'POINT (0 0)')")
        assert len(await node.sql("SELECT * FROM v")) == 2

    run_local_script(script, tmp_path)


def test_a_join_does_not_repeat_an_outline_for_each_pair(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With the outline of a large country, that would be gigabytes. Only the engine's kernels use the patched name."""
    monkeypatch.setattr(shape_kernels, "read_places", lambda _: pytest.fail("the engine has tested the pairs"))

    async def script(node: LocalNode) -> None:
        run = connect(node)
        await run("CREATE TABLE z AS SELECT 1 AS n, 'POLYGON ((0 0, 9 0, 0 9, 0 0))'::geo_shape AS g")
        await run("CREATE TABLE t AS SELECT m, [m % 10, 5]::geo_point AS p FROM generate_series(1, 2000) AS g (m)")
        await run("REFRESH TABLE z, t")
        for kind in ("INNER", "LEFT"):
            assert await run(f"SELECT count(m + n) FROM t {kind} JOIN z ON within(p, g)") == [(1_000,)]
        for point in ("POINT Z (1 1 5)", "POINT (1 1 5)"):
            assert await run(f"SELECT n FROM z WHERE within('{point}', g)") == [(1,)]

    run_local_script(script, tmp_path)


def test_borders_ties_and_odd_constants_give_the_same_rows_with_boxes(tmp_path: Path) -> None:
    square = "'POLYGON ((0.1 0.1, 0.3 0.1, 0.3 0.3, 0.1 0.3, 0.1 0.1))'"
    counts = {
        "WHERE distance(p, [0.1, 0.1]) <= 0": 20,
        "WHERE distance(p, [0.1, 0.1]) < 0": 0,
        "WHERE distance(p, [0, 0]) <= distance([0, 0.1], [0, 0])": 60,
        "WHERE distance(p, [-180, 0]) < 'NaN'::double": 2_000,
        "WHERE distance(p, [0, 0]) < '-Infinity'::double": 0,
        "WHERE distance(p, [0, 90]) / 1000 < 1e308": 2_000,
        "WHERE distance(p, (SELECT p FROM t WHERE id < 0)) < 5": 0,
        f"WHERE within(p, {square})": 180,
        f"WHERE within(p, {square}) = true": 180,
        "ORDER BY distance([0.5, 0], p) / 1000, id DESC LIMIT 30": 30,
    }

    async def script(node: LocalNode) -> None:
        run = connect(node)
        await run("CREATE TABLE t (id int, p geo_point)")
        await run("INSERT INTO t SELECT n, [n % 10 / 10.0, n / 10 % 10 / 10.0] FROM generate_series(1, 2000) AS g (n)")
        await run("INSERT INTO t VALUES (0, NULL)")
        await run("REFRESH TABLE t")
        for search, count in counts.items():
            sql = f"SELECT id FROM t {search} {'' if 'ORDER' in search else 'ORDER BY id'}"
            found = await run(sql)
            assert len(found) == count, sql
            await compare(run, sql, found, "bounding_boxes")
            assert "bounding_boxes: taken" in (await run(f"EXPLAIN ANALYZE {sql}"))[-1][0], sql
        assert await run("SELECT id FROM t ORDER BY distance(p, [0, 0]) NULLS FIRST LIMIT 1") == [(0,)]

    run_local_script(script, tmp_path)
