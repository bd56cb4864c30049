"""Tests the calls of ``cratepy.runtime.portability`` that depend on how Python was built."""

from __future__ import annotations

import os

import pytest

from cratepy.runtime.portability import private_file


@pytest.mark.linux
def test_a_private_file_stays_in_memory_although_python_lacks_the_call(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with private_file(b"key") as path:
        assert path.read_bytes() == b"key"
        assert str(path.readlink()).startswith("/memfd:")
        assert not os.get_inheritable(int(path.name))
    assert not path.exists()
