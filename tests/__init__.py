"""The tests of cratepy. docs/architecture/testing.md gives an overview.

When the gate grows too slow, look for waste with ``make gate ARGS=--durations=50``. Only then move work to the long
form, and keep a sample of each subject. Mark a test of durability, of failover or of a full disk ``long`` only if it is
a larger form of one in the gate.

To test a change, run::

    make test-changed                      # uncommitted and untracked files, and the commits since main
    make test-changed BASE=HEAD            # only what has not been committed
    make test-changed ARGS=--list          # print the choice with its reasons, and run nothing
    make test-changed ARGS="--budget 300"  # choose more tests; other options, such as -x, go to pytest
    make test-changed ARGS="--files cratepy/runtime/clock.py"   # name the changed files, as you must without git

That runs the changed tests and a smoke test. It then adds the changed modules' own tests, those that import them, and
more distant ones, until their durations add up to 80 seconds. It does not replace the gate, because most tests with
real nodes import nothing of what they test.

``make test-durations`` records the time of each file in ``tests/durations.txt``. Tests that take over two seconds get
the marker ``slow`` from it, so do not set that by hand. The file also lets the workers start with the longest tests,
and lets ``make gate ARGS="--share 2/4"`` run a quarter of the gate, as the public workflow does.
"""
