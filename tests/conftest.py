"""Provides fixtures for all tests: certificates, and golden files, which ``pytest --update-goldens`` rewrites.

After updating golden files, read the diff, and commit it only if every change is intended.
"""

from __future__ import annotations

import contextlib
import fcntl
import gc
import os
import subprocess
import tempfile
import zoneinfo
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings, strategies
from hypothesis.internal.conjecture import providers

from cratepy.runtime import portability
from cratepy.sql.plan.verification import VERIFY_PLANS
from harness.fork_server import USUAL_MODULES, ForkServers
from harness.processes import Node
from tests import effort
from tests.named_limits import limits

pytest_plugins = ["tests.scheduling", "tests.skips"]

# Use the same examples in every run, so that a failure means a change. --seed and HYPOTHESIS_PROFILE=default search for
# new ones. Neither running nor generating an example has a deadline, because tests never assert on time.
settings.register_profile("seeded", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("fresh", derandomize=False, deadline=None, database=None, suppress_health_check=HealthCheck)
if "HYPOTHESIS_PROFILE" not in os.environ:
    settings.load_profile("seeded")

#: Temporary files go here if there is this much room, because the tests would otherwise mostly wait for fsync.
MEMORY_FILE_SYSTEM = "/dev/shm"
MEMORY_FILE_SYSTEM_BYTES_MIN = 8 << 30
SYSTEM_TIME_ZONES = "/usr/share/zoneinfo"
#: After this time, the long form of a test is taken to hang. Some need 170 s on an idle machine, and 300 on a busy one.
LONG_TIMEOUT_S = 900


@pytest.hookimpl(tryfirst=True)  # before Hypothesis and pytest-timeout read their options
def pytest_configure(config: pytest.Config) -> None:
    effort.is_long = config.getoption("--long")
    if effort.is_long and config.option.timeout is None:
        config.option.timeout = LONG_TIMEOUT_S
    if (seed := config.getoption("--seed")) is not None:
        effort.first_seed = config.option.hypothesis_seed = seed
        settings.load_profile("fresh")
    if settings.default is settings.get_profile("seeded"):
        # Hypothesis would parse every module of ours that is loaded, and draw from their constants. That takes twenty
        # seconds, and makes a test's examples depend on the other tests of its process.
        providers.is_local_module_file = lambda _path: False
    os.environ.setdefault(VERIFY_PLANS, "1")  # The nodes inherit it.
    _keep_temporary_files_in_memory()
    _use_the_systems_time_zones()


def _keep_temporary_files_in_memory() -> None:
    """Keep temporary files in memory, unless TMPDIR names a place for them."""
    with contextlib.suppress(OSError):
        found = os.statvfs(MEMORY_FILE_SYSTEM)
        is_usable = not found.f_flag & (os.ST_NOEXEC | os.ST_RDONLY)
        if "TMPDIR" not in os.environ and is_usable and found.f_bavail * found.f_frsize >= MEMORY_FILE_SYSTEM_BYTES_MIN:
            os.environ["TMPDIR"] = tempfile.tempdir = MEMORY_FILE_SYSTEM


def _use_the_systems_time_zones() -> None:
    """Give the tests and their nodes the same rules as PostgreSQL, even if Python brings another version of them."""
    if os.path.isdir(SYSTEM_TIME_ZONES):
        os.environ.setdefault("PYTHONTZPATH", SYSTEM_TIME_ZONES)
        zoneinfo.reset_tzpath()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Configure the garbage collector as a node does, so that it never scans the modules and the collected tests."""
    # Hypothesis registers its generator on first use. On Python 3.14, it warns if the generator's owner is frozen then.
    given(strategies.none())(lambda _value: None)()
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(limits.GC_YOUNG_OBJECTS)
        gc.enable()


def pytest_sessionfinish() -> None:
    """Keep the collections at the end of pytest and of Python from scanning all that the tests have left in memory."""
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Iterator[None]:
    """Let one worker at a time import a file of tests, so that the others find it compiled."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


def pytest_runtest_setup(item: pytest.Item) -> None:
    if not portability.IS_LINUX and item.get_closest_marker("linux"):
        pytest.skip("needs the calls that only Linux has")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--update-goldens", action="store_true", help="write what the code gives into the golden files")
    parser.addoption("--long", action="store_true", help="run the long form of each test: more seeds, larger inputs")
    parser.addoption("--seed", type=int, help="draw other random inputs in the seeded tests and the property tests")


@pytest.fixture(scope="session", autouse=True)
def _fork_servers() -> Iterator[None]:
    """Start the nodes of all tests by forking. In the long form, they import as late as a user's nodes do."""
    with contextlib.closing(ForkServers(effort.choose(short=USUAL_MODULES, long=()))) as Node.fork_servers:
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
    usage = ("-addext", "keyUsage=critical,keyCertSign")  # Python refuses an authority without it.
    openssl("req", "-x509", *new, *usage, "-days", "2", "-keyout", "ca.key", "-out", "ca.pem", "-subj", "/CN=authority")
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
