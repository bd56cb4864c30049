import tempfile
from pathlib import Path

from harness.processes import Cluster
from tests.reference.pages import DIRECTORY, build_pages

with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), 1) as cluster:
    for name, text in build_pages(cluster.nodes[0]).items():
        (DIRECTORY / name).write_text(text)
