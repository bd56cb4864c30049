"""Checks repository locations against the node settings ``path.repo`` and ``repositories.url.allowed_urls``.

Without this check, a user who may create a repository could write to any directory of the node and make it contact any
server. Rejections raise RepositoryFailed with CrateDB's messages.
"""

from __future__ import annotations

import posixpath
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from cratepy.errors import RepositoryFailed
from cratepy.storage.io.filesystem import FileSystem
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True)
class RepositoryLocations:
    """The directories and URLs at which this node allows repositories.

    Each component of a URL (scheme, host, path, query) may contain the wildcard ``*``.
    """

    directories: tuple[Path, ...] = ()
    urls: tuple[str, ...] = ()
    #: The file system of the directories. None means the operating system's.
    files: FileSystem | None = None

    def resolve_directory(self, repository: str, location: str) -> Path:
        """Return the directory of an ``fs`` repository, or raise RepositoryFailed if it is outside the allowed
        directories.

        A relative location is resolved against the first allowed directory. Symbolic links are resolved before the
        check.
        """
        if self.directories:
            path = (self.directories[0] / location).resolve()
            if any(path.is_relative_to(allowed.resolve()) for allowed in self.directories):
                return path
        why = "" if self.directories else " because this setting is empty"
        raise RepositoryFailed(
            f"[{repository}] location [{location}] doesn't match any of the locations specified by path.repo{why}"
        )

    def resolve_url_directory(self, repository: str, url: str) -> Path | None:
        """Return the directory of a ``url`` repository, or None if it is on a server.

        Raises RepositoryFailed if the URL is not allowed.
        """
        parts = urlsplit(url)
        if parts.scheme == "file":
            try:
                return self.resolve_directory(repository, unquote(parts.path))
            except RepositoryFailed:
                if self._is_allowed(url):
                    return Path(unquote(parts.path)).resolve()
                raise
        if parts.scheme not in ("http", "https"):
            raise RepositoryFailed(
                f"[{repository}] unsupported url protocol [{parts.scheme}]: only http, https and file are supported"
            )
        if not self._is_allowed(url):
            raise RepositoryFailed(
                f"[{repository}] file url [{url}] doesn't match any of the locations specified by path.repo or "
                "repositories.url.allowed_urls"
            )
        return None

    def _is_allowed(self, url: str) -> bool:
        """Return True if the URL matches one of the patterns in ``repositories.url.allowed_urls``."""
        given = _split_url(url)
        return any(all(map(fnmatchcase, given, _split_url(allowed))) for allowed in self.urls)


#: The default for a node without these settings: no directory and no server is allowed.
NO_LOCATIONS: Final = RepositoryLocations()


def _split_url(url: str) -> tuple[str, str, str, str]:
    """Return the normalized scheme, host with port, path and query of a URL."""
    parts = urlsplit(url)
    # Compare the path as the server interprets it: ``/allowed/../secret`` is not below ``/allowed``.
    path = posixpath.normpath(unquote(parts.path) or "/")
    return parts.scheme.lower(), parts.netloc.lower(), path, parts.query
