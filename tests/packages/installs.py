"""Tests the manual's installation commands against the committed source."""

import json
import platform
import re
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest
from packaging.utils import canonicalize_name

from harness.processes import Cluster
from tests.packages.test_image import CONSTRAINTS, list_requirements, read_pins
from tests.processes.examples import find_examples
from tests.processes.readme import check_readme
from tests.processes.web import request

ROOT = Path(__file__).parents[2]
FRAMES = re.findall(r"^(?:pandas|polars)==.*", (ROOT / "tests/clients/requirements.txt").read_text(), re.MULTILINE)


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    directory = tmp_path_factory.mktemp("environment")
    venv.create(directory, with_pip=True)
    return directory / "bin"


@pytest.mark.timeout(900)
@pytest.mark.parametrize("source", ["wheel", "git"])
def test_an_installed_node_serves_everything(programs, source, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    package = f"git+file://{ROOT}"
    if source == "wheel":
        subprocess.check_call(["git", "clone", "-q", ROOT, "clone"])
        subprocess.check_call([programs / "pip", "wheel", "--no-deps", "./clone"])
        (package,) = tmp_path.glob("*.whl")
    subprocess.check_call([programs / "pip", "uninstall", "-y", "cratepy"])
    subprocess.check_call([programs / "pip", "install", package])
    monkeypatch.setattr(sys, "executable", str(programs / "python"))
    with Cluster(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        assert [request(node, "GET", path)[0] for path in ("/_console/console.js", "/metrics")] == [200, 200]
        script = (
            "CREATE TABLE t AS SELECT * FROM generate_series(1, 100000) g(n); SET closed_access_paths = 'all'; "
            "SELECT sum(n) FROM t"
        )
        assert b"5000050000" in subprocess.check_output(
            [programs / "cratepy", "shell", "--url", node.url, "-c", script]
        )
        if source == "wheel":
            check_python_interface(programs, node)
    check_readme(programs.parent, tmp_path)
    assert b"memory.limit" in subprocess.check_output([programs / "cratepy", "config"])


def test_pip_needs_exactly_the_pinned_wheels_for_the_image(programs):
    """This also finds an indirect dependency without a pin, and pins that conflict with each other."""
    if (sys.platform, platform.machine(), sys.version_info[:2]) != ("linux", "x86_64", (3, 14)):
        pytest.skip("needs the platform for which the pins were chosen")
    resolve = ["install", "--quiet", "--dry-run", "--ignore-installed", "--only-binary=:all:", "--report=-"]
    resolve.append("--no-binary=quickjs")  # The image builds this one.
    command = [programs / "pip", *resolve, "--constraint", CONSTRAINTS, *map(str, list_requirements())]
    packages = [entry["metadata"] for entry in json.loads(subprocess.check_output(command))["install"]]
    assert {canonicalize_name(package["name"]): package["version"] for package in packages} == read_pins()


def check_python_interface(programs, node):
    """Run the examples of the manual and ``data_frames.py`` in the working directory, outside the checkout."""
    subprocess.check_call([programs / "pip", "install", "pytest", *FRAMES])
    *scripts, test = find_examples((ROOT / "docs/guides/python.md").read_text())
    for script in scripts:
        code = script.code.replace("http://127.0.0.1:4200", node.url)
        assert subprocess.check_output([programs / "python", "-c", code], text=True) == script.output
    Path("test_manual.py").write_text(test.code)
    shutil.copy(Path(__file__).with_name("data_frames.py"), "test_data_frames.py")
    subprocess.check_call([programs / "pytest", "-W", "error", "test_manual.py", "test_data_frames.py"])
    assert list(programs.parent.glob("lib/*/site-packages/cratepy/py.typed"))
