"""Tests the first user from the environment: which user is created, and which values are rejected at startup."""

from __future__ import annotations

from pathlib import Path

import pytest

from cratepy.errors import BadRequest
from cratepy.model.catalog.passwords import parse_verifier, verify_password
from cratepy.server.auth.first_user import read_first_user


def test_a_password_makes_a_user(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("a b \r\n")
    assert read_first_user({"CRATEPY_USER": "ann"}) is None
    for environment, name in (
        ({"CRATEPY_PASSWORD": "a b "}, "admin"),
        ({"CRATEPY_PASSWORD_FILE": str(tmp_path / "password"), "CRATEPY_USER": "ann"}, "ann"),
    ):
        user = read_first_user(environment)
        assert user is not None
        assert user.name == name
        assert verify_password("a b ", parse_verifier(str(user.password)))


@pytest.mark.parametrize(
    ("environment", "error"),
    [
        ({"CRATEPY_PASSWORD": ""}, "must not be empty"),
        ({"CRATEPY_PASSWORD": "x" * 1025}, "at most 1024"),
        ({"CRATEPY_PASSWORD": "x", "CRATEPY_USER": "crate"}, "which has no password"),
    ],
)
def test_a_user_who_could_never_log_in_is_rejected(environment: dict[str, str], error: str) -> None:
    with pytest.raises(BadRequest, match=error):
        read_first_user(environment)
