"""Provides fixtures for all tests: certificates, and golden files, which ``pytest --update-goldens`` rewrites.

After updating golden files, read the diff, and commit it only if every change is intended.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import settings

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


@pytest.hookimpl(tryfirst=True)  # before -m selects by marker
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    root = Path(__file__).parent
    for item in items:
        if marker := FOLDER_MARKERS.get(item.path.relative_to(root).parts[0]):
            item.add_marker(marker)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--update-goldens", action="store_true", help="write what the code gives into the golden files")
    parser.addoption("--long", action="store_true", help="run the long form of the tests in tests/costs")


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
