"""The short form of ``make programs``, which needs no other server."""

from tests import effort
from tests.programs.comparison import comparing
from tests.programs.generator import write_program


def test_a_program_does_the_same_by_every_way_in(cluster):
    with comparing(cluster) as compare:
        for seed in effort.seeds(short=10, long=30):
            differences = compare(write_program(seed))
            assert not differences, "\n".join(map(str, differences))
