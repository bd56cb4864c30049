"""Sorts the points or shapes of a join's right side, so that those near a left row are a few runs.

The boxes are cut into strips from south to north, and each strip is sorted by group and from west to east. One large
box would lengthen all runs of its strip, so boxes of very different sizes have separate strips.

A *place* is a point or a shape, and its *box* is the rectangle around it. To search for a box from 10° to 11° east,
this takes the strips that overlap its latitudes. In each, two binary searches give the run from the first box that
reaches 10° to the last that begins by 11°. :mod:`.join_index` calls this, and explains groups and positions.

In short, a *group* is the right rows with equal join keys, a *position* is an index in the order made here, and a *run*
is a range of positions. An array of boxes has the four rows west, south, east and north, and NaN for a NULL.
``JoinedPlaces`` has the join's ``test``, which is ``within``, ``intersects`` or a distance below a radius. If its
``nearest`` is not 0, there is no test, and each left row wants that many nearest points.
"""

from __future__ import annotations

import math
from typing import Final

import msgspec
import numpy as np

from cratepy.execution.engine.search.runs import Runs
from cratepy.functions.scalar.geo.points import measure_distances
from cratepy.functions.scalar.geo.shape_kernels import Places, relate
from cratepy.plan_analysis.place_tests import JoinedPlaces

#: The strips for boxes of one size. A left row has at most one run in each.
PLACE_STRIPS_MAX: Final = 128
#: The sizes in degrees that separate the boxes.
_SIZE_EDGES: Final = np.array([0.01, 0.1, 1, 10, 100])
#: A longitude is searched as a number of this many bits, whose step is about ten metres.
_LONGITUDE_BITS: Final = 22


class SidePlaces(msgspec.Struct, frozen=True):
    """The places of some rows of one side."""

    #: None if they could not be computed. Each box is then the whole world.
    places: Places | None
    #: The boxes, which include the radii if this side has those.
    boxes: np.ndarray
    radii: np.ndarray | None = None


class SortedPlaces:
    """The order of the right rows. It is never changed, so any thread may search it."""

    #: Boxes only approximate places, so the rows of a run always have to be tested.
    is_exact = False

    def __init__(self, sizes: np.ndarray, joined: JoinedPlaces, right: SidePlaces) -> None:
        """Sort the right rows, which arrive group by group. ``sizes`` has the number of rows in each group."""
        self.joined, self.right, self.sizes = joined, right, sizes
        # A NULL passes no test and is left out. But it sorts after all distances, and so may be among the nearest
        # points if there are too few others. It then gets the coordinates 360, which only a search of everything
        # reaches.
        boxes = np.nan_to_num(right.boxes, nan=360) if joined.nearest else right.boxes
        (rows,) = (~np.isnan(boxes).any(axis=0)).nonzero()
        west, south, east, north = boxes.take(rows, axis=1)
        # A layer is the boxes of one size. Each is cut into strips with equal numbers of boxes.
        layers = _SIZE_EDGES.searchsorted(np.maximum(east - west, north - south))
        strips: np.ndarray = np.zeros(len(rows), np.int64)
        spans: list[tuple[float, float]] = []
        for layer in np.bincount(layers).nonzero()[0]:
            (members,) = (layers == layer).nonzero()
            # More strips make the runs shorter, but give each search more of them. About half the square root of the
            # number of boxes lies between those extremes.
            count = min(math.isqrt(len(members)) // 2 + 1, PLACE_STRIPS_MAX)
            south_to_north = members.take(south.take(members).argsort())
            for strip in np.array_split(south_to_north, count):
                strips[strip] = len(spans)
                spans.append((south[strip[0]], north.take(strip).max()))
        # The latitudes that each strip covers.
        self._souths, self._norths = np.array(spans).reshape(-1, 2).T.copy()
        groups = np.arange(len(sizes)).repeat(sizes).take(rows)
        wests = self._make_keys(strips, groups, west)
        order = wests.argsort()
        #: The row at each position.
        self.rows: np.ndarray = rows.take(order)
        self._wests = wests.take(order)
        # The eastern edges are not sorted, but their running maximum is, and so can be searched.
        self._easts = np.maximum.accumulate(self._make_keys(strips, groups, east).take(order))

    def find_runs(self, rows: np.ndarray, groups: np.ndarray, boxes: np.ndarray) -> Runs:
        """Return the candidates of some rows of a batch, given their boxes and the groups of all its rows."""
        west, south, east, north = boxes
        overlaps_strip = (south[:, None] <= self._norths) & (north[:, None] >= self._souths)
        found, strips = overlaps_strip.nonzero()
        rows = rows.take(found)
        groups = groups.take(rows)
        starts = self._easts.searchsorted(self._make_keys(strips, groups, west.take(found)))
        ends = self._wests.searchsorted(self._make_keys(strips, groups, east.take(found)), side="right")
        return Runs(rows, starts, ends).drop_empty()

    def test_pairs(self, rows: np.ndarray, positions: np.ndarray, left: SidePlaces) -> np.ndarray:
        """Return a mask of the candidates that pass the test. All do without a test or known places."""
        test, left_side = self.joined.test, self.joined.left_side
        right, others = self.right, self.rows.take(positions)
        if self.joined.nearest or left.places is None or right.places is None:
            return np.ones(len(rows), bool)
        places = left.places.take(rows), right.places.take(others)
        # In a distance test, one of the sides has the radii. Without any, the test is `within` or `intersects`.
        for radii, chosen in ((left.radii, rows), (right.radii, others)):
            if radii is not None:
                return test.is_near(measure_distances(places[0].boxes, places[1].boxes), radii.take(chosen))
        return relate(test.function, places[left_side], places[1 - left_side])

    def _make_keys(self, strips: np.ndarray, groups: np.ndarray, longitudes: np.ndarray) -> np.ndarray:
        """Return integers that sort by strip, then by group, and then by longitude."""
        # The longitudes from -180 to 180 become the integers from 0 to 2**22 - 1, which fill the low bits of a key.
        steps = ((longitudes.clip(-180, 180) + 180) * ((2**_LONGITUDE_BITS - 1) / 360)).astype(np.int64)
        keys: np.ndarray = (strips * len(self.sizes) + groups) << _LONGITUDE_BITS | steps
        return keys
