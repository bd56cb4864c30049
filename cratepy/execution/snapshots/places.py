"""Where this node lets repositories be: settings ``path.repo`` and ``repositories.url.allowed_urls``.

In: the location or URL that a statement gives. Out: a directory, or nothing, or RepositoryFailed in CrateDB's words. Whoever may make a
repository could otherwise write to any directory of the node, and have it call any server.
"""

from __future__ import annotations

import posixpath
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from cratepy.errors import RepositoryFailed
from cratepy.records import dataclass
from cratepy.storage.filesystem import FileSystem


@dataclass(frozen=True, slots=True)
class RepositoryPlaces:
    """``urls`` may have ``*`` for any text in each of their parts (scheme, host, path, query)."""

    directories: tuple[Path, ...] = ()
    urls: tuple[str, ...] = ()
    #: The disk that the directories are on; None: the operating system's.
    files: FileSystem | None = None

    def directory(self, repository: str, location: str) -> Path:
        """Where an ``fs`` repository is; a relative location is below the first directory. Links are followed before it is judged."""
        if self.directories:
            path = (self.directories[0] / location).resolve()
            if any(path.is_relative_to(allowed.resolve()) for allowed in self.directories):
                return path
        why = "" if self.directories else " because this setting is empty"
        raise RepositoryFailed(
            f"[{repository}] location [{location}] doesn't match any of the locations specified by path.repo{why}"
        )

    def url_directory(self, repository: str, url: str) -> Path | None:
        """The directory that a ``url`` repository names, None if it is on a server."""
        parts = urlsplit(url)
        if parts.scheme == "file":
            try:
                return self.directory(repository, unquote(parts.path))
            except RepositoryFailed:
                if self._is_allowed(url):
                    return Path(unquote(parts.path)).resolve()
                raise
        if parts.scheme not in ("http", "https"):
            raise RepositoryFailed(
                f"[{repository}] unsupported url protocol [{parts.scheme}]: only http, https and file are"
            )
        if not self._is_allowed(url):
            raise RepositoryFailed(
                f"[{repository}] file url [{url}] doesn't match any of the locations specified by path.repo or "
                "repositories.url.allowed_urls"
            )
        return None

    def _is_allowed(self, url: str) -> bool:
        given = _parts(url)
        return any(all(map(fnmatchcase, given, _parts(allowed))) for allowed in self.urls)


#: Of a node that was not told any: no directory, no server.
NO_PLACES: Final = RepositoryPlaces()


def _parts(url: str) -> tuple[str, str, str, str]:
    parts = urlsplit(url)
    # A path is compared as the server understands it: ``/allowed/../secret`` is none below ``/allowed``.
    path = posixpath.normpath(unquote(parts.path) or "/")
    return parts.scheme.lower(), parts.netloc.lower(), path, parts.query
