"""Resolves a statement's URIs to the files that it reads, and determines their formats.

Everything here blocks on directories or servers, so use worker threads. Messages follow the CrateDB docs for "COPY
FROM", ``FileReadingIterator`` and ``LocalFsFileInput``.
"""

from __future__ import annotations

import contextlib
import glob
import io
import os
import re
import stat
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path
from typing import IO, Final
from urllib.parse import unquote

import trio

from cratepy import limits
from cratepy.errors import BadRequest, CrateError, UnsupportedFeature
from cratepy.execution.external.files.options import CopyOptions
from cratepy.execution.external.files.remote import BUCKET_SCHEMES, Bucket, WebFile
from cratepy.model.masking import mask_secrets
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.support.records import dataclass

#: Files of one COPY FROM.
COPY_FILES_MAX: Final = 100_000
#: A Parquet file that has to be fetched whole, because its server gives no ranges.
DOWNLOAD_BYTES_MAX: Final = 16 * 1024 * limits.MIB

_WILDCARDS: Final = frozenset("*?[")
#: Formats by file extension, after removing that of the compression. Any other extension means JSON, as in CrateDB.
_FORMATS: Final = {".csv": "csv", ".tsv": "csv", ".parquet": "parquet", ".parq": "parquet"}


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceFile:
    """A file to read or, if ``error`` is set, a URI that cannot be read."""

    uri: str
    open: Callable[[], IO[bytes]] = io.BytesIO
    #: Set for local files only.
    path: str = ""
    format: str = "json"
    #: The CSV delimiter, or None to detect it from the file.
    delimiter: str | None = None
    size_bytes: int = 0
    #: The time of the last change of a local file, or the ETag of an object in a bucket.
    version: str = ""
    #: True if the file is the body of a request, and therefore in memory.
    is_upload: bool = False
    #: How many of the folders above the file lie at or below the first wildcard of its pattern.
    matched_folders: int = 0
    error: CrateError | None = None


def find_files(uris: Sequence[str], options: CopyOptions, outside: ExternalAccessPolicy) -> list[SourceFile]:
    """Return the files that the URIs match, in the order of the URIs and then by name.

    A URI that is unreadable or matches nothing gives an entry with ``error`` set. Raise BadRequest if there are more
    than ``COPY_FILES_MAX`` files.
    """
    found: list[SourceFile] = []
    for uri in uris:
        shown = f"file://{uri}" if os.path.isabs(uri) else mask_secrets(uri)
        try:
            files = list(islice(_expand_uri(uri, shown, options, outside), COPY_FILES_MAX + 1))
        except CrateError as error:
            files = [SourceFile(uri=shown, error=error)]
        files = files or [SourceFile(uri=shown, error=BadRequest(f"Cannot find any URI matching: {shown}"))]
        if wildcard := re.search(r"[*?\[]", shown):
            fixed = shown[: wildcard.start()]
            files = [replace(file, matched_folders=_count_matched_folders(file, fixed)) for file in files]
        found += (_with_format(file, options, outside) for file in sorted(files, key=lambda file: file.uri))
        if len(found) > COPY_FILES_MAX:
            raise BadRequest(f"{shown}: more than {COPY_FILES_MAX} files")
    return found


def _count_matched_folders(file: SourceFile, fixed: str) -> int:
    """Return how many folders the file's address has beyond ``fixed``, the pattern up to its first wildcard."""
    path, fixed = (re.sub(r"^\w+:(//[^/]*)?", "", uri.partition("?")[0]) for uri in (file.uri, fixed))
    return max(0, path.count("/") - fixed.count("/"))


def _expand_uri(uri: str, shown: str, options: CopyOptions, outside: ExternalAccessPolicy) -> Iterator[SourceFile]:
    """Yield the files that a URI names: an upload, a web file, bucket objects or local files."""
    scheme = "" if os.path.isabs(uri) or ":" not in uri else uri.partition(":")[0].lower()
    if uri in outside.uploads:
        yield make_uploaded_file(outside.uploads[uri])
    elif scheme in ("http", "https"):
        web = WebFile(uri, outside)
        yield SourceFile(uri=shown, open=web.open, size_bytes=web.size)
    elif scheme in BUCKET_SCHEMES:
        bucket = Bucket(uri, options.bucket, outside)
        for found in bucket.list_matches():
            yield SourceFile(
                uri=bucket.uri + found["path"],
                open=partial(bucket.open, found),
                size_bytes=found["size"],
                version=found["e_tag"] or "",
            )
    elif scheme not in ("", "file"):
        raise UnsupportedFeature(f"Cannot read {shown}: unknown scheme '{scheme}'")
    elif not os.path.isabs(path := unquote(re.sub("^[^:]*:(//[^/]*)?", "", uri)) if scheme else uri) or "\0" in path:
        raise BadRequest(f"Cannot read {uri}: the path of a file must be absolute")
    elif _WILDCARDS & set(path) and not os.path.isfile(path):
        yield from (_local_file(f"file://{p}", p) for p in glob.iglob(path, recursive=True) if os.path.isfile(p))
    else:
        yield _local_file(shown, path)


def make_uploaded_file(body: bytes) -> SourceFile:
    """Return the file that is the body of a request."""
    return SourceFile(
        uri="the upload", open=lambda: io.BufferedReader(io.BytesIO(body)), size_bytes=len(body), is_upload=True
    )


def _local_file(uri: str, path: str) -> SourceFile:
    """Return a `SourceFile` for a local path, with ``error`` set if it is not an accessible regular file."""
    try:
        status = os.stat(path)
    except OSError as error:
        return SourceFile(uri=uri, error=BadRequest(f"{path} ({error.strerror})"))
    if not stat.S_ISREG(status.st_mode):
        return SourceFile(uri=uri, error=BadRequest(f"{path} (Not a regular file)"))
    return SourceFile(
        uri=uri,
        open=lambda: Path(path).open("rb"),
        path=path,
        size_bytes=status.st_size,
        version=str(status.st_mtime_ns),
    )


def has_changed(file: SourceFile) -> bool:
    """Return True if a local file is no longer the one that was found. Remote files notice that when they are read."""
    return bool(file.path) and _local_file(file.uri, file.path).version != file.version


def _with_format(file: SourceFile, options: CopyOptions, outside: ExternalAccessPolicy) -> SourceFile:
    """Return the file with its format and delimiter set from the options, its magic number or its extension.

    The default is JSON. Only a local file is checked for Parquet's magic number, and gets ``error`` set if it is
    unreadable. A Parquet file is also made to open as seekable.
    """
    name = re.sub(r"\.(gz|gzip|zst|zstd)$", "", (file.path or file.uri.partition("?")[0]).lower())
    ending = os.path.splitext(name)[1]
    found = _FORMATS.get(ending, "json")
    try:
        if file.path:
            with file.open() as raw:
                found = "parquet" if raw.read(4) == b"PAR1" else found
    except OSError as error:
        return replace(file, error=BadRequest(f"{file.path} ({error.strerror})"))
    file = replace(
        file, format=options.format or found, delimiter=options.delimiter or ("\t" if ending == ".tsv" else None)
    )
    return replace(file, open=partial(_open_seekable, file, outside)) if file.format == "parquet" else file


def _open_seekable(file: SourceFile, outside: ExternalAccessPolicy) -> IO[bytes]:
    """Open a file for random access, downloading it to an anonymous temporary file if it is not seekable.

    Parquet needs this because its footer is read first.
    """
    raw = file.open()
    if raw.seekable():
        return raw
    with raw, contextlib.ExitStack() as stack:
        copy = stack.enter_context(tempfile.TemporaryFile(dir=outside.scratch_path))
        while piece := raw.read(limits.COPY_CHUNK_BYTES):
            trio.from_thread.check_cancelled()
            if copy.tell() > DOWNLOAD_BYTES_MAX:
                raise BadRequest(f"the server gives no ranges, and the file has over {DOWNLOAD_BYTES_MAX} bytes")
            copy.write(piece)
        copy.seek(0)
        stack.pop_all()
        return copy
