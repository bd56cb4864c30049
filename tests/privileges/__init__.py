"""Tests privileges by their effect: unprivileged users run every kind of statement, and nothing changes or leaks.

Run it with::

    make privileges                                    # as the superuser, then as 12 fixed and 200 random ones
    make privileges USERS=1 SEED=17 ARGS=--users-only  # repeat the random user drawn17

Every kind of statement is run by users who lack one of its privileges. An error is not enough: the cluster state, all
rows and the repository have to stay the same, and no reply may name a hidden object. The superuser runs the statements
too, to show that they would have had an effect.

:mod:`tests.privileges.planted` covers the statements that users may run: no reply may show a value, a key or a name
that its user may not read.
"""
