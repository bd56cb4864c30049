"""Which files a COPY FROM reads, and in which format.

In: the URIs and options of a statement. Out: a :class:`SourceFile` per file. Source of the messages: CrateDB docs, "COPY FROM";
``FileReadingIterator``, ``LocalFsFileInput``.

Files are read on the handler: the node the client talks to (CrateDB reads local files on every node, and counts rows of shared
storage several times for it). Does not do yet: s3, az, http and ftp.
"""

from __future__ import annotations

import glob
import os
import stat
from typing import Final
from urllib.parse import unquote, urlsplit

from cratepy import limits
from cratepy.errors import BadRequest, CrateError, UnsupportedFeature
from cratepy.execution.files.options import CopyOptions
from cratepy.records import dataclass

_WILDCARDS: Final = frozenset("*?[")
#: Endings of names, without the one of gzip; any other is JSON, as in CrateDB.
_FORMATS: Final = {".csv": "csv", ".tsv": "csv", ".parquet": "parquet", ".parq": "parquet"}


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceFile:
    """A file to read, or why it cannot be (then ``path`` is empty)."""

    uri: str
    path: str = ""
    format: str = "json"
    #: Between the cells of a CSV file; None if the file shows it.
    delimiter: str | None = None
    size_bytes: int = 0
    error: CrateError | None = None


def find_files(uris: list[str], options: CopyOptions) -> list[SourceFile]:
    """The files that the URIs name, in the order of the URIs and then of names. Reads directories: for a thread."""
    found: list[SourceFile] = []
    for uri in uris:
        found.extend(_files_of(uri, options))
        if len(found) > limits.COPY_FILES_MAX:
            raise BadRequest(f"COPY FROM {uri}: more than {limits.COPY_FILES_MAX} files")
    return found


def _files_of(uri: str, options: CopyOptions) -> list[SourceFile]:
    parts = urlsplit(uri)
    if parts.scheme in ("", "file"):
        path = uri if not parts.scheme else unquote(parts.path)
        shown = uri if parts.scheme else f"file://{uri}"
    else:
        return [SourceFile(uri=uri, error=UnsupportedFeature(f"Cannot read {uri}: unknown scheme '{parts.scheme}'"))]
    if not os.path.isabs(path):
        return [SourceFile(uri=uri, error=BadRequest(f"Cannot read {uri}: the path of a file must be absolute"))]
    if _WILDCARDS & set(path):
        paths = sorted(p for p in glob.iglob(path, recursive=True) if os.path.isfile(p))
        if not paths:
            return [SourceFile(uri=shown, error=BadRequest(f"Cannot find any URI matching: {shown}"))]
        return [_file(f"file://{p}", p, options) for p in paths]
    return [_file(shown, path, options)]


def _file(uri: str, path: str, options: CopyOptions) -> SourceFile:
    try:
        status = os.stat(path)
        if not stat.S_ISREG(status.st_mode):
            raise BadRequest(f"{path} (Not a regular file)")
        with open(path, "rb") as file:
            is_parquet = file.read(4) == b"PAR1"
    except OSError as error:
        return SourceFile(uri=uri, error=BadRequest(f"{path} ({error.strerror})"))
    except BadRequest as error:
        return SourceFile(uri=uri, error=error)
    ending = os.path.splitext(path.lower().removesuffix(".gz").removesuffix(".gzip"))[1]
    return SourceFile(
        uri=uri,
        path=path,
        format=options.format or ("parquet" if is_parquet else _FORMATS.get(ending, "json")),
        delimiter=options.delimiter or ("\t" if ending == ".tsv" else None),
        size_bytes=status.st_size,
    )
