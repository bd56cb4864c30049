import pytest

from demo.processes import Cluster


@pytest.fixture(scope="package")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("postgres")) as running:
        yield running
