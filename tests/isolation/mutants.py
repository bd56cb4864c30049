"""Breaks rules of locks and rechecks on purpose. The random blocks have to find each.

As a node's ``patcher``, this module takes the name of a mutant as its argument.
"""

import sys
from unittest import mock

from cratepy.execution.writes import updater
from cratepy.server.cli import main
from cratepy.storage.drafts.locks import ShardDrafts

#: An (object, attribute, replacement) patch for each name.
MUTANTS = {
    "an insert does not wait for an uncommitted key": (ShardDrafts, "check_keys", lambda *_: None),
    "a changed row is not tested again": (updater, "recheck_rows", lambda *arguments: (list(arguments[3]), [])),
}

if __name__ == "__main__":
    with mock.patch.object(*MUTANTS[sys.argv[1]]):
        sys.argv = sys.argv[sys.argv.index("cratepy") :]
        sys.exit(main())
