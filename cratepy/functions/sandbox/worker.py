"""Runs one user-defined function in a sandboxed process. This program imports nothing from cratepy.

Messages go over standard input and output, each with a four-byte length prefix. The first is the definition, the
second asks to load it, and the rest are batches of arguments. A reply starts with ``+`` for a result or ``-`` for an
error.

Before the user's code is loaded, a seccomp(2) filter blocks every system call that computation does not need. From then
on no file, socket or process can be opened.
"""

from __future__ import annotations

import contextlib
import errno
import importlib
import json
import os
import re
import resource
import select
import sys
import traceback
from collections.abc import Callable
from typing import Any, Final

_SYSTEM_CALLS: Final = (
    "read write close poll ppoll mmap munmap mremap mprotect madvise brk futex sched_yield getrandom clock_gettime "
    "gettimeofday "
    "rt_sigaction rt_sigprocmask rt_sigreturn sigaltstack restart_syscall getpid gettid exit exit_group"
)
#: The modules that Python functions can import. They are loaded in advance, because files cannot be opened later.
_MODULES: Final = (
    "base64 bisect calendar cmath collections datetime _strptime decimal difflib fractions functools hashlib heapq "
    "html ipaddress itertools "
    "math operator re statistics string struct textwrap unicodedata urllib.parse uuid zlib numpy numpy.ma "
    "numpy.fft numpy.linalg numpy.polynomial numpy.random pyarrow.compute"
)
_ZONE_NAME: Final = re.compile(r"""['"]([A-Z][a-z]++(?>/[\w+-]++)++)['"]""")
_EACH_ROW: Final = """(f => rows => JSON.stringify(JSON.parse(rows).map(row => f(...row)), function (key, value) {
    if (this[key] instanceof Date) return this[key].getTime();
    return typeof value === 'bigint' || (typeof value === 'number' && !isFinite(value)) ? String(value) : value;
}))"""

Run = Callable[[bytes], bytes]


def _confine(definition: dict[str, Any]) -> None:
    """Limit this process's memory and CPU time, lower its priority, and install the seccomp filter."""
    import pyseccomp

    with open("/proc/self/statm") as sizes:
        mapped = int(sizes.read().split()[0]) * resource.getpagesize()
    # The CPU limit stops a function that keeps looping after its node was killed.
    bounds = {
        resource.RLIMIT_AS: mapped + definition["memory"],
        resource.RLIMIT_CPU: definition["life"],
        resource.RLIMIT_CORE: 0,
    }
    for kind, bound in bounds.items():
        resource.setrlimit(kind, (bound, bound))
    os.nice(5)
    rules = pyseccomp.SyscallFilter(pyseccomp.ERRNO(errno.EPERM))
    rules.set_attr(pyseccomp.Attr.CTL_TSYNC, 1)
    for name in _SYSTEM_CALLS.split():
        rules.add_rule(pyseccomp.ALLOW, name)
    rules.load()


def _import_libraries(definition: dict[str, Any]) -> None:
    """Read every file that the function may need, which is impossible once the process is confined."""
    if definition["language"] != "python":
        importlib.import_module("quickjs")
        return
    import pyarrow as pa

    modules = {name: importlib.import_module(name) for name in _MODULES.split()}
    pa.array([0]).cast(pa.float64()).to_numpy()  # Loads what Arrow loads at its first use.
    for zone in ("UTC", *_ZONE_NAME.findall(definition["source"])):  # Arrow reads a zone's file at its first use.
        with contextlib.suppress(pa.ArrowInvalid):
            modules["pyarrow.compute"].strftime(pa.array([0], pa.timestamp("s", zone)))


def _load_javascript(definition: dict[str, Any]) -> Run:
    """Load a JavaScript function, and return a callable that runs it on a serialized batch."""
    import quickjs

    context, name = quickjs.Context(), definition["name"]
    context.eval(definition["source"])
    if context.eval(f"typeof {name}") != "function":
        raise NameError(f"the source defines no function {name}")
    each_row = context.eval(f"{_EACH_ROW}({name})")
    return lambda rows: each_row(rows.decode()).encode()


def _load_python(definition: dict[str, Any]) -> Run:
    """Load a Python function, and return a callable that runs it on a serialized batch."""
    import pyarrow as pa

    names: dict[str, Any] = {"pa": pa, "pc": sys.modules["pyarrow.compute"], "np": sys.modules["numpy"]}
    exec(compile(definition["source"], "<source>", "exec"), names)
    function = names.get(definition["name"])
    if not callable(function):
        raise NameError(f"the source defines no function {definition['name']}")

    def run(request: bytes) -> bytes:
        # The last column holds only NULLs and carries the result type.
        *arguments, wanted = pa.ipc.open_stream(request).read_next_batch().columns
        if definition["is_aggregate"]:
            result = [
                function(*(part.values for part in group)) if group[0].values else None
                for group in zip(*arguments, strict=True)
            ]
            result = [value.as_py() if isinstance(value, pa.Scalar) else value for value in result]
        else:
            result = function(*arguments) if arguments else [function()] * len(wanted)
        if isinstance(result, str | bytes | dict) or not hasattr(result, "__len__"):
            raise TypeError(f"a function takes arrays and gives an array or a list, not {type(result).__name__}")
        if definition["gives_json"]:
            return json.dumps(result.tolist() if hasattr(result, "tolist") else result, default=str).encode()
        column = result.combine_chunks() if isinstance(result, pa.ChunkedArray) else pa.array(result)
        return pa.record_batch({"result": column.cast(wanted.type)}).serialize().to_pybytes()

    return run


def _describe_error(error: BaseException) -> str:
    """Return the message to send for an exception, or ``memory`` if the process ran out of memory."""
    if isinstance(error, MemoryError) or "out of memory" in str(error):
        return "memory"
    if type(error).__module__ == "_quickjs":
        return str(error).partition("\n")[0]
    lines = [line for frame, line in traceback.walk_tb(error.__traceback__) if frame.f_code.co_filename == "<source>"]
    return f"{type(error).__name__}: {error}" + (f", in line {lines[-1]}" if lines else "")


def main() -> None:
    """Confine the process, load the function, and then answer calls until idle or end of input."""
    source, sink = sys.stdin.buffer, os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # Discard whatever the function prints.
    waiting = select.poll()
    waiting.register(source, select.POLLIN)
    confined_for: dict[str, Any] | None = None
    run: Run | None = None
    idle_ms = None
    while waiting.poll(idle_ms) and (request := source.read(int.from_bytes(source.read(4)))):
        try:
            reply = b"+"
            if confined_for is None:
                definition = json.loads(request)
                _import_libraries(definition)
                _confine(definition)
                confined_for, idle_ms = definition, definition["life"] * 1000
            elif run is None:
                run = (_load_python if confined_for["language"] == "python" else _load_javascript)(confined_for)
            else:
                reply += run(request)
        except Exception as error:
            reply = b"-" + _describe_error(error)[:1000].encode(errors="replace")
        sink.write(len(reply).to_bytes(4) + reply)
        sink.flush()


if __name__ == "__main__":
    main()
