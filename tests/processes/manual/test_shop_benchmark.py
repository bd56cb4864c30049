"""The reads and writes of the benchmark ``shop`` give PostgreSQL's answers, with default settings and no REFRESH."""

import pytest

from benchmarks.options import Options  # noqa: TID251 - it is the subject
from benchmarks.shop.measuring import Phase  # noqa: TID251 - it is the subject
from benchmarks.shop.report import Servers  # noqa: TID251 - it is the subject
from benchmarks.shop.tables import Shop  # noqa: TID251 - it is the subject
from harness.postgres import is_postgres_installed

pytestmark = [pytest.mark.processes, pytest.mark.skipif(not is_postgres_installed(), reason="needs PostgreSQL")]


@pytest.mark.parametrize(("nodes", "has_uuids"), [(1, False), (3, True)])
def test_the_answers_equal_those_of_postgres(nodes, has_uuids, tmp_path):
    servers, shop = Servers(Options(size=0, is_installed=False), tmp_path), Shop(20_000, has_uuids)
    wanted = servers.measure_postgres(shop, set(Phase) - {Phase.CHANGING})
    found = servers.measure_cratepy(shop, set(Phase), nodes=nodes)
    assert found.answers.keys() == wanted.answers.keys()
    assert found.list_differences(wanted) == []
    assert all(any(found.answers[name]) for phase in (Phase.READS, Phase.OTHER_READS) for name in found.times[phase])
