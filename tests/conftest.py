"""Provides fixtures for all tests: certificates, and golden files, which ``pytest --update-goldens`` rewrites.

After updating golden files, read the diff, and commit it only if every change is intended.
"""

from __future__ import annotations

import contextlib
import gc
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from hypothesis import settings

from cratepy import limits
from harness.fork_server import ForkServers
from harness.processes import Node
from tests import effort

# Use the same examples in every run, so that a failure means a change. HYPOTHESIS_PROFILE=default searches for new
# ones. There is no deadline, because tests never assert on time.
settings.register_profile("seeded", derandomize=True, deadline=None)
if "HYPOTHESIS_PROFILE" not in os.environ:
    settings.load_profile("seeded")

#: The marker that every test in one of these folders gets. ``make test-quick`` leaves out both markers.
FOLDER_MARKERS = {
    **dict.fromkeys(("chaos", "clients", "postgres", "processes"), "processes"),
    **dict.fromkeys(("corpus", "costs", "crash", "fuzz", "privileges", "simulation"), "slow"),
}
#: Temporary files go here if there is this much room, because the tests would otherwise mostly wait for fsync.
MEMORY_FILE_SYSTEM = "/dev/shm"
MEMORY_FILE_SYSTEM_BYTES_MIN = 8 << 30


def pytest_configure(config: pytest.Config) -> None:
    effort.is_long = config.getoption("--long")
    if config.getoption("--quick"):
        config.option.markexpr = "not processes and not slow"
    _keep_temporary_files_in_memory()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not even import the folders whose tests ``--quick`` leaves out."""
    is_marked = collection_path.parent == Path(__file__).parent and collection_path.name in FOLDER_MARKERS
    return True if is_marked and config.getoption("--quick") else None


def _keep_temporary_files_in_memory() -> None:
    """Keep temporary files in memory, unless TMPDIR names a place for them."""
    with contextlib.suppress(OSError):
        found = os.statvfs(MEMORY_FILE_SYSTEM)
        is_usable = not found.f_flag & (os.ST_NOEXEC | os.ST_RDONLY)
        if "TMPDIR" not in os.environ and is_usable and found.f_bavail * found.f_frsize >= MEMORY_FILE_SYSTEM_BYTES_MIN:
            os.environ["TMPDIR"] = tempfile.tempdir = MEMORY_FILE_SYSTEM


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Configure the garbage collector as a node does, so that it never scans the modules and the collected tests."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(limits.GC_YOUNG_OBJECTS)
        gc.enable()


@pytest.hookimpl(tryfirst=True)  # before -m selects by marker
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark the tests of the slow folders and run them first, so that the workers end together on short files.

    A folder's shared cluster uses the processors from its first test to the end of the folder, even when it is idle. So
    the files that need it come last.
    """
    root, slow, quick = Path(__file__).parent, [], []
    for item in items:
        if marker := FOLDER_MARKERS.get(item.path.relative_to(root).parts[0]):
            item.add_marker(marker)
        (slow if marker else quick).append(item)
    sharing = {item.path for item in slow if "cluster" in item.fixturenames}
    items[:] = sorted(slow, key=lambda item: (item.path.parent, item.path in sharing)) + quick


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--update-goldens", action="store_true", help="write what the code gives into the golden files")
    parser.addoption("--long", action="store_true", help="run the long form of each test: more seeds, larger inputs")
    parser.addoption("--quick", action="store_true", help="leave out the tests that are marked processes or slow")


@pytest.fixture(scope="session", autouse=True)
def _fork_servers() -> Iterator[None]:
    """Start the nodes of all tests by forking."""
    with contextlib.closing(ForkServers()) as Node.fork_servers:
        yield


@pytest.fixture
def golden(request: pytest.FixtureRequest) -> Callable[[str, str], None]:
    """Return ``golden(name, text)``, which asserts that ``goldens/<name>.txt`` next to the test contains the text."""
    folder = Path(request.path).parent / "goldens"
    updates = bool(request.config.getoption("--update-goldens"))

    def compare(name: str, text: str) -> None:
        path = folder / f"{name}.txt"
        if updates:
            folder.mkdir(exist_ok=True)
            path.write_text(text.rstrip("\n") + "\n", encoding="utf-8")
        assert path.exists(), f"no golden {path.name}: run pytest --update-goldens and read what it wrote"
        assert text.rstrip("\n") + "\n" == path.read_text(encoding="utf-8")

    return compare


@pytest.fixture(scope="session")
def pki(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a certificate authority, server certificates for 127.0.0.1, and a client certificate for ann."""
    path = tmp_path_factory.mktemp("pki")

    def openssl(*arguments: str) -> None:
        subprocess.run(["openssl", *arguments], cwd=path, check=True, capture_output=True)

    new = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
    openssl("req", "-x509", *new, "-days", "2", "-keyout", "ca.key", "-out", "ca.pem", "-subj", "/CN=an authority")
    (path / "names").write_text("subjectAltName=IP:127.0.0.1")
    for name in ("server", "newer", "ann"):
        openssl("req", *new, "-keyout", f"{name}.key", "-out", f"{name}.csr", "-subj", f"/CN={name}")
        signed = ("-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial", "-days", "1", "-extfile", "names")
        openssl("x509", "-req", "-in", f"{name}.csr", *signed, "-out", f"{name}.pem")
    openssl(
        "pkcs12", "-export", "-in", "server.pem", "-inkey", "server.key", "-out", "server.p12", "-passout", "pass:pw"
    )
    (path / "ann.key").chmod(0o600)
    return path
