"""Defines snapshot repositories and the settings of each repository type.

The names, defaults and required settings are CrateDB's (docs: sql/statements/create-repository). Values are stored in
canonical form: sizes in bytes, times in milliseconds. Secrets never appear in a system table or in a repository's
``repr``.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from typing import Any, Final, Literal

import msgspec

from cratepy.errors import SQLParseError
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.masking import mask_secrets
from cratepy.model.settings.values import boolean_value, integer_value, size_bytes, text_value, time_ms

#: Shown instead of a secret, as in CrateDB.
MASKED: Final = "[xxxxx]"
#: The kind of user who specified the host of an outgoing connection. ``outbound.access_policy`` decides what
#: each may reach.
Authority = Literal["user", "administrator", "superuser"]
#: The settings that decide where a repository's requests, and so its credentials, are sent.
ADDRESS_SETTINGS: Final = frozenset(
    {"endpoint", "endpoint_suffix", "account", "region", "protocol", "url", "proxy_type", "proxy_host", "proxy_port"}
)
#: The settings that choose the place of a repository's files at that address.
LOCATION_SETTINGS: Final = frozenset({"location", "bucket", "base_path", "container", "account"})


class RepositorySetting(msgspec.Struct, frozen=True, kw_only=True):
    """The declaration of a repository setting. ``kind`` is text, boolean, integer, size, time, or the allowed words."""

    kind: str | tuple[str, ...] = "text"
    is_required: bool = False
    is_secret: bool = False
    #: False for a setting that is accepted only for compatibility. Using it gives a warning.
    has_effect: bool = True
    #: A regular expression for the characters that a text must not contain.
    forbidden: str = r"\x00"


#: The characters that cannot be sent in an HTTP header, and in a URL.
_NOT_IN_HEADER: Final = r"[\x00-\x08\x0a-\x1f\x7f]"
_NOT_IN_URL: Final = r"[\x00-\x20<>`\x7f]"

_TEXT: Final = RepositorySetting()
_BOOLEAN: Final = RepositorySetting(kind="boolean")
_SIZE: Final = RepositorySetting(kind="size")
_TIME: Final = RepositorySetting(kind="time")
_INTEGER: Final = RepositorySetting(kind="integer")
_REQUIRED: Final = RepositorySetting(is_required=True)
_SECRET: Final = RepositorySetting(is_secret=True)
_REQUIRED_SECRET: Final = RepositorySetting(is_secret=True, is_required=True)
_UNUSED: Final = RepositorySetting(has_effect=False)

_RATES: Final = {"max_restore_bytes_per_sec": _SIZE, "max_snapshot_bytes_per_sec": _SIZE}
_WRITABLE: Final = {
    **_RATES,
    "compress": _BOOLEAN,
    "chunk_size": RepositorySetting(kind="size", has_effect=False),
    "readonly": _BOOLEAN,
}
_ENCRYPTED: Final = {"server_side_encryption": _BOOLEAN}

#: The settings of each repository type, by name.
REPOSITORY_TYPES: Final[Mapping[str, Mapping[str, RepositorySetting]]] = {
    "fs": {**_WRITABLE, "location": _REQUIRED},
    "s3": {
        **_WRITABLE,
        **_ENCRYPTED,
        "access_key": RepositorySetting(is_secret=True, is_required=True, forbidden=_NOT_IN_HEADER),
        "secret_key": _REQUIRED_SECRET,
        "endpoint": RepositorySetting(forbidden=_NOT_IN_URL),
        "region": RepositorySetting(forbidden=_NOT_IN_HEADER),
        "protocol": RepositorySetting(kind=("http", "https")),
        "bucket": RepositorySetting(is_required=True, forbidden=_NOT_IN_URL),
        "base_path": _TEXT,
        "buffer_size": _SIZE,
        "max_retries": _INTEGER,
        "use_throttle_retries": RepositorySetting(kind="boolean", has_effect=False),
        "canned_acl": _UNUSED,
        "storage_class": RepositorySetting(kind=("standard", "reduced_redundancy", "standard_ia")),
        "use_path_style_access": _BOOLEAN,
    },
    "azure": {
        **_WRITABLE,
        "account": RepositorySetting(is_secret=True, is_required=True, forbidden=_NOT_IN_HEADER),
        "key": _SECRET,
        "sas_token": _SECRET,
        "endpoint": _TEXT,
        "secondary_endpoint": _UNUSED,
        "endpoint_suffix": _TEXT,
        "container": _TEXT,
        "base_path": _TEXT,
        "location_mode": _UNUSED,
        "max_retries": _INTEGER,
        "timeout": _TIME,
        "proxy_type": RepositorySetting(kind=("http", "socks", "direct")),
        "proxy_host": _TEXT,
        "proxy_port": _INTEGER,
    },
    "gcs": {
        **_WRITABLE,
        "bucket": _REQUIRED,
        "private_key_id": _REQUIRED_SECRET,
        "private_key": _REQUIRED_SECRET,
        "client_id": _REQUIRED_SECRET,
        "client_email": _REQUIRED_SECRET,
        "base_path": _TEXT,
        "connect_timeout": _TIME,
        "read_timeout": _TIME,
        "endpoint": RepositorySetting(forbidden=_NOT_IN_URL),
        "token_uri": _UNUSED,
    },
    "url": {**_RATES, "url": _REQUIRED},
}


def get_setting_definition(kind: str, name: str) -> RepositorySetting:
    """Return the definition of a setting of the repository type ``kind``, or raise SQLParseError."""
    known = REPOSITORY_TYPES[kind].get(name)
    if known is None:
        raise SQLParseError(f"Setting '{name}' for '{kind}' repository is not supported")
    return known


def parse_repository_value(kind: str, name: str, value: Any) -> SettingValue:
    """Return a setting of a repository of the type ``kind`` in canonical form. Raise SQLParseError if it is invalid."""
    setting = get_setting_definition(kind, name)
    match setting.kind:
        case "boolean":
            return boolean_value(value)
        case "integer":
            return integer_value(name, value)
        case "size":
            return size_bytes(name, value)
        case "time":
            return time_ms(name, value)
        case "text":
            text = text_value(value)
            if value is None or (setting.is_required and not text):
                raise SQLParseError(f"Setting '{name}' must not be empty")
            if setting.has_effect and (found := re.search(setting.forbidden, text)):
                raise SQLParseError(f"Setting '{name}' must not contain the character {found[0]!r}")
            return text
        case words:
            text = text_value(value).lower()
            if text not in words:
                raise SQLParseError(f"Setting '{name}' must be one of [{', '.join(words)}], not '{text}'")
            return text


class Repository(msgspec.Struct, frozen=True, kw_only=True):
    """A registered snapshot repository, with the settings that were given explicitly."""

    name: str
    type: str
    settings: dict[str, SettingValue] = {}
    #: The kind of user who set the address. Repositories from earlier versions have no record of it and keep their
    #: access.
    named_by: Authority = "superuser"
    #: The uuid that the location has as a mark. It is empty until a repository of an earlier version is adopted.
    identity: str = ""

    @property
    def location(self) -> dict[str, SettingValue]:
        """The settings that name the directory or the bucket."""
        return {name: value for name, value in self.settings.items() if name in LOCATION_SETTINGS}

    @property
    def address(self) -> dict[str, SettingValue]:
        """All settings that decide which files the repository has."""
        return self.location | {name: value for name, value in self.settings.items() if name in ADDRESS_SETTINGS}

    @property
    def place(self) -> str:
        """A hash of the location and the endpoint, which can be kept without keeping a secret such as the account."""
        named = (sorted(self.location.items()), self.settings.get("endpoint"))
        return hashlib.blake2b(repr(named).encode(), digest_size=8).hexdigest()

    @property
    def shown_settings(self) -> dict[str, SettingValue]:
        """The settings with their secrets masked, for display."""
        known = REPOSITORY_TYPES[self.type]
        shown = {name: MASKED if known[name].is_secret else value for name, value in self.settings.items()}
        return shown | {name: mask_secrets(str(shown[name])) for name in ("endpoint", "url") if name in shown}

    @property
    def is_read_only(self) -> bool:
        return self.type == "url" or self.settings.get("readonly") is True

    @property
    def secrets(self) -> list[str]:
        """The values of the secret settings, which must never be shown."""
        known = REPOSITORY_TYPES[self.type]
        return [str(value) for name, value in self.settings.items() if known[name].is_secret and value]

    def __repr__(self) -> str:
        """Return a description without secrets, for logs."""
        return f"Repository(name={self.name!r}, type={self.type!r}, settings={self.shown_settings!r})"
