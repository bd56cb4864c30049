"""Creates a cluster's first user from environment variables, so that containers and scripts can set a password before
any client connects.

The password comes from ``CRATEPY_PASSWORD`` or ``CRATEPY_PASSWORD_FILE``, and the name from ``CRATEPY_USER`` (default
``admin``). The user gets all privileges and is created once there is a master. An existing user is left unchanged, so
the variables may stay set.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cratepy.errors import BadRequest, RoleAlreadyExists
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.catalog.passwords import make_verifier
from cratepy.model.catalog.roles import PERMISSIONS, Privilege, Role, Securable
from cratepy.model.cluster.commands import CreateRole
from cratepy.runtime.background import Task

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

log = logging.getLogger("cratepy.node")

_DEFAULT_NAME: Final = "admin"


def read_first_user(environment: Mapping[str, str]) -> Role | None:
    """Return the initial user, with all privileges, that the environment specifies, or None without a password.

    The name comes from CRATEPY_USER or is the default, and the password from CRATEPY_PASSWORD or CRATEPY_PASSWORD_FILE.
    Raises BadRequest or OSError if the name or the password cannot be read or used.
    """
    password = environment.get("CRATEPY_PASSWORD")
    file = environment.get("CRATEPY_PASSWORD_FILE")
    if password is None and file:
        password = Path(file).read_text(encoding="utf-8").rstrip("\r\n")
    if password is None:
        return None
    name = environment.get("CRATEPY_USER") or _DEFAULT_NAME
    if name == SUPERUSER:
        raise BadRequest(f"[CRATEPY_USER] cannot be {SUPERUSER}, which has no password; choose another name")
    privileges = tuple(Privilege(permission, Securable(), False, SUPERUSER) for permission in PERMISSIONS)
    return Role(name=name, is_user=True, password=str(make_verifier(password)), privileges=privileges)


async def create_first_user(user: Role, cluster: ClusterService) -> None:
    """Ask the master to create the user, and retry until the user exists.

    An existing user or role of that name is left unchanged, including its password.
    """

    async def create() -> None:
        if user.name not in cluster.state.roles:
            await cluster.wait_for(lambda state: state.master_id is not None, timeout_s=float("inf"))
            with contextlib.suppress(RoleAlreadyExists):
                await cluster.submit(CreateRole(user))
                log.info("created user [%s] with all privileges and the password from the environment", user.name)

    await cluster.tasks.complete(Task.FIRST_USER, create)
