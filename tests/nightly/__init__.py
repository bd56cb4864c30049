"""Runs every long suite with fresh seeds, in parts that can be resumed: ``make nightly``.

``parts`` lists what runs; start reading there. ``runner`` schedules the parts, ``keeper`` ends the processes of one,
``results`` judges and stores its outcome, and ``report`` prints all outcomes.

Run it with::

    make nightly                      # resume the latest run, or start a new one if that is over
    make nightly DEEP=1               # every part whole, with fixed numbers of seeds
    make nightly MINUTES=30           # start only parts that should end within half an hour
    make nightly PARTS="fuzz chaos-1" # only these parts
    make nightly ARGS=--report        # print the report; --list prints each part's command, and --new starts afresh
    make nightly ARGS="--scale 0.01"  # a trial with fewer queries, rounds and seconds

Each part has a share of the time, and is stopped after 40 minutes at the latest. Random searches stop by the clock, and
fixed work is cut into up to eight slices, which successive runs take in turn. A resumed run repeats the parts that have
not passed, even on another commit. The results and logs are in build/nightly.

A part is "incomplete" if the clock stops it before its last test, or before its minimum of statements, rounds or
histories. The command then ends with status 3, and the next ``make nightly`` goes on with the remaining tests or with
further seeds. A slow machine therefore needs more calls, and checks no less. After a failure or on another commit, the
part starts again. If the clock has stopped a part on two commits, ``make nightly`` on a third commit starts a new run
instead of resuming for that part.

A part that lacks a tool is "not run", and one in which some tests lack a tool is "incomplete" too.

The workflow .github/workflows/nightly.yml runs the deep form, with each part on a machine of its own.
"""
