"""Chooses between the short form of a test, which the gate runs, and its long form, and provides its seeds."""

#: True under ``pytest --long``. It is set before the tests are imported.
is_long = False
#: The value of ``pytest --seed``. The nightly run passes a new one every time.
first_seed = 0


def choose[T](*, short: T, long: T) -> T:
    """Return the number of seeds, examples or steps for the form that is being run."""
    return long if is_long else short


def seeds(*, short: int, long: int) -> range:
    """Return so many seeds, for a test that has to pass with any."""
    return range(first_seed, first_seed + choose(short=short, long=long))


def seed[Seed: (int, str)](usual: Seed) -> Seed:
    """Return the seed of a single generator, which is the usual one unless ``--seed`` is given."""
    if isinstance(usual, str):
        return f"{usual}/{first_seed}" if first_seed else usual
    return first_seed + usual
