"""Ties the steps of the soak to the pages of the manual that they follow."""

import functools

from tests.processes.guides import sql_blocks


def follows(*pages):
    """Mark a function as a step, which prints its name and its pages when it begins."""

    def decorate(function):
        @functools.wraps(function)
        def step(site, *arguments):
            site.journal.say(f"{function.__name__.replace('_', ' ').upper()} ({', '.join(pages)})")
            return function(site, *arguments)

        step.pages = pages
        return step

    return decorate


def find_example(page, words):
    """Return the statements of the first SQL example of a page that contains these words."""
    return next(block for block in sql_blocks(page) if any(words in statement for statement in block))
