import tempfile
from pathlib import Path

from harness.processes import Cluster
from tests.reference import access_paths
from tests.reference.pages import DIRECTORY, build_pages

access_paths.write_page()
with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), 1) as cluster:
    for name, text in build_pages(cluster.nodes[0]).items():
        (DIRECTORY / name).write_text(text)
