"""The kernels of points give the bits of the row functions, which have computed the generated columns on disk."""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from cratepy.functions.scalar.cast_kernels import cast_to_points
from cratepy.functions.scalar.geo.points import distance, distance_kernel, geohash, geohash_kernel
from tests import effort


def test_kernels_and_row_functions_agree_exactly() -> None:
    points = np.random.default_rng(effort.seed(1)).uniform((-180, -90), (180, 90), (20_000, 2)).tolist()
    points += [[180.0, 0.0], [-180.0, 0.0], [0.0, 0.0], [0.0, 90.0], [0.0, -90.0], [-1e-300, 45.0]]
    array = pa.array([*points, None])
    wanted = [*map(distance, points, points[1:]), None]
    assert distance_kernel(array[:-1], array[1:]).values.to_pylist() == wanted
    assert distance_kernel(array[1:], array[:-1]).values.to_pylist() == wanted
    assert geohash_kernel(array[-501:]).to_pylist() == [*map(geohash, points[-500:]), None]
    assert geohash([10.40744, 57.64911]).startswith("u4pruydqqvj")


def test_the_cast_leaves_invalid_points_to_the_row_function() -> None:
    assert cast_to_points(pa.array([[1.0, 2.0], None])).to_pylist() == [[1.0, 2.0], None]
    for invalid in ([1.0], [1.0, 91.0], [1.0, None], [1.0, 2.0, 3.0], [np.nan, 0.0]):
        assert cast_to_points(pa.array([invalid])).to_pylist() == [None]
