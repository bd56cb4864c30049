"""Escapes text for the regular expressions of Python, RE2 and tantivy alike."""

from __future__ import annotations

import re
from functools import partial
from typing import Final

#: ``re.escape`` would also escape blanks and other characters, which not all of those libraries accept.
_SPECIAL: Final = re.compile(r"[\\.^$*+?()\[\]{}|]")

#: Returns a regular expression that matches exactly the given text: ``a.b`` becomes ``a\.b``.
escape_regex: Final = partial(_SPECIAL.sub, r"\\\g<0>")
