import pytest

from tests.postgres.transcripts import SCRIPTS, transcript


@pytest.mark.parametrize("binary", [False, pytest.param(True, marks=pytest.mark.long)], ids=["text", "binary"])
@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: path.stem)
def test_answers_are_those_of_postgresql(cluster, script, binary):
    assert transcript(cluster.node(binary).dsn, script, binary=binary) == script.read_text().splitlines()
