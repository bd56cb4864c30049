"""The short form of ``make programs``, which needs no other server."""

from harness.processes import Cluster
from tests import effort
from tests.programs.comparison import NODE_SETTINGS, comparing
from tests.programs.generator import write_program


def test_a_program_does_the_same_by_every_way_in(tmp_path):
    with Cluster(tmp_path, size=1, settings=NODE_SETTINGS) as cluster, comparing(cluster) as compare:
        for seed in effort.seeds(short=12, long=60):
            differences = compare(write_program(seed))
            assert not differences, "\n".join(map(str, differences))
