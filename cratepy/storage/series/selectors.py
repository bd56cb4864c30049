"""Says which series are wanted, in terms of a table's stored columns.

For example, ``up{job=~"a.*"}`` is two tests: one lists the value "up" for the column of the metric, and one evaluates
the label ``job`` of the column of labels.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.errors import Condition
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.plan.expressions import Column
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.blocks import Layout
from cratepy.types.data_types import TEXT, DataType

#: Returns a mask of the values that pass, or None if it cannot tell. They are as stored or as executed, or NULL.
Evaluate = Callable[[pa.Array], np.ndarray | None]


class UndecidedCondition(Condition):
    """A filter cannot be evaluated for some rows, as ``4 / site = 2`` for the site 0. SQL has to read the table."""


class ValueTest(msgspec.Struct, frozen=True, kw_only=True):
    """A condition on one column or sub-column."""

    source: str
    evaluate: Evaluate
    #: If set, ``source`` is an object column, and the text of this label is tested.
    label: str | None = None
    #: If set, exactly these values pass, and NULL does not.
    values: frozenset[Any] | None = None
    #: No value outside these inclusive bounds passes.
    minimum: Any = None
    maximum: Any = None
    #: If set, tests with this name always give the same results, so those are cached.
    name: Hashable = None


#: An OR of ANDs: ``a OR (b AND c)`` is ``[[a], [b, c]]``.
Options = Sequence[Sequence[ValueTest]]
#: Returns the keys that some series have in an object column, or None if they are unknown. Each comes with whether all
#: its values are strings.
ListKeys = Callable[[str], Mapping[str, bool] | None]
#: Returns the options of a matcher for series with those keys, or None if they cannot decide it.
FindOptions = Callable[[ListKeys], Options | None]


class SeriesCondition(msgspec.Struct, frozen=True):
    """Holds if all tests of one of the ``options`` do. ``bits`` are the caller's name for it in a mask."""

    bits: int
    #: A condition without any cannot be decided.
    options: Options

    @property
    def tests(self) -> list[ValueTest]:
        """The tests of all options."""
        return [test for tests in self.options for test in tests]

    @property
    def name(self) -> Hashable:
        """Identifies the condition in a cache, if all its tests have names."""
        options = enumerate(self.options)
        return tuple([(number, test.source, test.label, test.name) for number, tests in options for test in tests])


class SeriesColumns(msgspec.Struct, frozen=True, kw_only=True):
    """The columns by which a table's rows are read as series. This is the same for all executions of a plan."""

    #: The name in storage of each column, by its id.
    sources: Mapping[int, str]
    #: The planned type of each column that the caller may read, by its source.
    types: Mapping[str, DataType]
    time: Column
    time_source: str
    #: The columns that tell series apart.
    keys: Sequence[Column]
    #: The sources of the metric's name and of the labels, or None for one that the caller computes.
    name_source: str | None
    labels_source: str | None
    #: The sources of the keys, the name and the labels.
    series_sources: frozenset[str]
    #: Raises an error if the blocks of a shard have other types than the plan expects.
    check_types: Callable[[Sequence[LiveBlock]], None]


class SeriesSelector(msgspec.Struct, frozen=True, kw_only=True):
    """The series and the period that one execution wants of a table."""

    columns: SeriesColumns
    #: The inclusive ends of the period, in the unit of the column.
    first_time: int
    last_time: int
    #: The matchers, whose tests have names. The caller tests them again on the labels of runs that are not ``known``.
    tests: Sequence[ValueTest]
    #: Matchers on labels that the caller computes, whose tests depend on the stored keys. They only rule series out.
    option_finders: Sequence[FindOptions] = ()
    #: Further conditions that every returned row has to satisfy, such as those of a view.
    filters: Sequence[Options] = ()

    @property
    def period(self) -> ColumnRange:
        return ColumnRange(self.columns.time_source, self.first_time, self.last_time, is_null=False)

    def overlaps(self, first_time: int, last_time: int) -> bool:
        """Return True if the period has any of the times from the first to the last."""
        return first_time <= self.last_time and last_time >= self.first_time

    def covers(self, first_time: int, last_time: int) -> bool:
        """Return True if the period has all times from the first to the last."""
        return self.first_time <= first_time and last_time <= self.last_time

    def mask_times(self, times: np.ndarray) -> np.ndarray:
        """Return a mask of the times that are in the period."""
        is_in_period: np.ndarray = (times >= self.first_time) & (times <= self.last_time)
        return is_in_period

    def may_read_widened(self, layout: Layout) -> bool:
        """Return True if a column that is read or tested, or a key in it, may have a narrower type in older rows."""
        if not layout.widenings:
            return False
        used = set(self.columns.types)
        used.update(test.source for test in self.tests)
        used.update(test.source for options in self.filters for tests in options for test in tests)
        objects = [layout.subcolumns[source].base for source in layout.widenings if source in layout.subcolumns]
        return not used.isdisjoint([*layout.widenings, *objects])

    def list_conditions(self, list_keys: ListKeys) -> list[SeriesCondition]:
        """Return the tests, the filters and then the other matchers for series with some keys, each with its bit."""
        conditions: list[Options] = [((test,),) for test in self.tests]
        conditions += self.filters
        conditions += [find_options(list_keys) or () for find_options in self.option_finders]
        return [SeriesCondition(1 << number, options) for number, options in enumerate(conditions)]

    @property
    def all_conditions(self) -> int:
        """The mask of all of :meth:`list_conditions`."""
        return (1 << (len(self.tests) + len(self.filters) + len(self.option_finders))) - 1

    @property
    def filter_conditions(self) -> int:
        """The mask of the filters among :meth:`list_conditions`."""
        return ((1 << len(self.filters)) - 1) << len(self.tests)


def is_read_as_text(source: str, key: str, layout: Layout) -> bool:
    """Return False if a key of an object column is declared with another type, to which its strings are converted."""
    return layout.types.get(subcolumn_path(source, key), TEXT) == TEXT
