"""Runs a node with small write buffers that cannot write segments of the table ``stuck`` while a file exists.

The file is named ``fail``, and is in the node's data directory.
"""

import sys
from pathlib import Path

from cratepy.server.cli import main
from cratepy.storage.segment import segment_writing
from tests.named_limits import limits


def arrange_or_fail(batch, schema, layout, *, is_merged, arrange=segment_writing.arrange_objects):
    if layout.definition.name.name == "stuck" and Path(sys.argv[sys.argv.index("--data") + 1], "fail").exists():
        raise ValueError("a secret value")
    return arrange(batch, schema, layout, is_merged=is_merged)


if __name__ == "__main__":
    limits.SHARD_BUFFER_BYTES_MAX = limits.WRITE_BUFFER_BYTES_MAX = limits.MIB
    limits.BUILD_RETRY_S_MAX = 1.0
    segment_writing.arrange_objects = arrange_or_fail
    sys.exit(main())
