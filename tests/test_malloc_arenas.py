"""Tests that the memory which many threads have freed returns to the system."""

import os
import platform
import subprocess
import sys

import pytest

from cratepy.runtime import portability

#: Eight threads hold 8 MiB each and free it. Freeing the first, larger block makes glibc serve the others from arenas.
SCRIPT = """
import ctypes, threading
from cratepy.runtime import portability
portability.limit_malloc_arenas(2)
bytes(16 << 20)
before, barrier = portability.private_memory_bytes(), threading.Barrier(8)
def work():
    block = b"x" * (8 << 20)
    barrier.wait()
threads = [threading.Thread(target=work) for _ in range(8)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
ctypes.CDLL(None).malloc_trim(ctypes.c_size_t(0))
print((portability.private_memory_bytes() - before) >> 20)
"""


@pytest.mark.skipif(not portability.IS_LINUX or platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_freed_memory_stays_in_few_arenas_unless_the_operator_asks_for_more():
    def measure_kept_mib(**variables):
        environment = {name: value for name, value in os.environ.items() if "MALLOC" not in name} | variables
        return int(subprocess.check_output([sys.executable, "-c", SCRIPT], env=environment, timeout=60))

    assert measure_kept_mib() < 44 < measure_kept_mib(MALLOC_ARENA_MAX="16")
