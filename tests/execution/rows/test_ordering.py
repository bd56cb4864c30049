"""The sorts of the array executor agree with Python's stable sort, whatever the range of their keys."""

import numpy as np
import pytest

from cratepy.execution.rows.arrays.ordering import find_page


@pytest.mark.parametrize("largest", [1, 500, 2**50, 2**51, 2**63 - 1])
@pytest.mark.parametrize("key_count", [1, 2])
def test_a_page_has_the_rows_of_a_stable_sort(largest, key_count):
    random = np.random.default_rng(largest)
    columns = list(random.integers(-largest, largest, (key_count, 3_000), endpoint=True))
    keys = list(zip(*(column.tolist() for column in columns), strict=True))
    order = sorted(range(3_000), key=keys.__getitem__)
    for ends in ((0, None), (0, 5), (1, 1), (900, 910), (2_000, None), (2_999, 3_100), (3_000, 2**64)):
        assert np.arange(3_000)[find_page(columns, slice(*ends))].tolist() == order[slice(*ends)]
