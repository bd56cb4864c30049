"""Reads the stop words of each language, which are too frequent to be worth indexing, from ``stop_words.txt``."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from importlib import resources


@functools.cache
def read_stop_words() -> Mapping[str, str]:
    """Return the stop words, separated by white space, by the name of their language."""
    # After its credits, the file has a line such as "[english]" for each language, followed by the words.
    _credits, *sections = resources.files(__package__).joinpath("stop_words.txt").read_text("utf-8").split("\n[")
    return dict(section.split("]\n") for section in sections)
