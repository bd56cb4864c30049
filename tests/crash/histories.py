"""Explores crash histories: cuts the power at a workload's disk calls, also during recovery, and checks what remains.

In a *history*, a workload runs up to a disk call, the power fails, and the disk ends up in one of many possible states.
The shard is reopened, possibly with more power cuts during opening or after more writes. Finally an opening completes
and the contents are compared with the ledger. The workload runs only once, keeping a disk image before each call, so a
history costs only its openings and checks.

The name ``17:34.5/r3.0/w2.7`` means: the workload of seed 17, cut before call 34 with variant 5; then the opening cut
before call 3 with variant 0; then the steps after the next opening cut before call 2 with variant 7. All randomness is
seeded from names, so any history can be replayed from its name.
"""

from __future__ import annotations

import random
import zlib
from dataclasses import dataclass, field
from typing import Final

from tests.crash.disk import FIRST_DRAWN, KILLED, Faults, Image, SimulatedDisk
from tests.crash.ledger import Ledger
from tests.crash.session import Session, Setup, Step, always_write_directories, draw_setup, draw_steps
from tests.fake_clock import FakeClock

#: Calls that only read. A power cut before one of them is equivalent to one before the next change.
READING: Final = frozenset({"read", "map", "names", "append"})
_STEPS: Final = 14
_MORE_STEPS: Final = 4
_DEPTH_MAX: Final = 3
_TEXT_HISTORIES: Final = 100


class PowerCut(BaseException):
    """The machine has lost power. Not an Exception, so that ordinary handlers do not catch it."""


class UnknownHistory(Exception):
    """A history's name refers to a disk call that does not exist, because the code now makes different calls."""


@dataclass(frozen=True, slots=True)
class Moment:
    """The disk image before a call, and the ledger's counts at that time."""

    call: str
    path: str
    image: Image
    count: int
    acknowledged: int


@dataclass(slots=True)
class Recorder:
    """A disk watcher that records a :class:`Moment` before each call that changes the disk."""

    disk: SimulatedDisk
    ledger: Ledger
    moments: list[Moment] = field(default_factory=list)

    def __call__(self, call: str, path: str) -> None:
        if call not in READING:
            ledger = self.ledger
            self.moments.append(Moment(call, path, self.disk.image(), ledger.count, ledger.acknowledged))


@dataclass(frozen=True, slots=True)
class Mutation:
    """A deliberate bug to inject into a run. The default injects none."""

    faults: Faults = field(default_factory=Faults)
    acknowledges_early: bool = False
    #: All files get the same id.
    has_constant_ids: bool = False


@dataclass(frozen=True, slots=True)
class Failure:
    """A history that failed its checks."""

    name: str
    why: str
    story: tuple[str, ...]

    def __str__(self) -> str:
        return "\n".join([f"history {self.name} failed: {self.why}", *(f"    {line}" for line in self.story)])


class _Constant(FakeClock):
    def new_id(self) -> str:
        return "00000000-0000-4000-a000-000000000001"


def new_session(setup: Setup, disk: SimulatedDisk, ledger: Ledger, name: str, mutation: Mutation) -> Session:
    clock = _Constant() if mutation.has_constant_ids else FakeClock(seed=zlib.crc32(name.encode()))
    return Session(setup, disk, ledger, clock, acknowledges_early=mutation.acknowledges_early)


@dataclass(slots=True)
class Explorer:
    """Runs all crash histories of one seed, or only a named one."""

    seed: int
    text_share: float = 0.0
    mutation: Mutation = field(default_factory=Mutation)
    #: The number of random power-cut variants per cut, in addition to the four fixed ones.
    drawn_variants: int = 5
    failures_max: int = 3
    #: Stop after this many histories.
    histories_max: int = 1 << 60
    #: The components of a history's name. If set, only that history runs.
    only: tuple[str, ...] = ()
    histories: int = 0
    cuts: int = 0
    failures: list[Failure] = field(default_factory=list)
    _setup: Setup = field(default_factory=Setup)

    @always_write_directories()
    def run(self) -> None:
        setup = self._setup = draw_setup(self.seed, text_share=self.text_share)
        steps = draw_steps(random.Random(f"steps {self.seed}"), _STEPS, setup)
        disk = SimulatedDisk(faults=self.mutation.faults.copy())
        ledger = Ledger()
        recorder = Recorder(disk, ledger)
        disk.watcher = recorder
        story = [f"{setup}"]
        name = str(self.seed)
        try:
            session = self._session(disk, ledger, name)
            session.open(create=True)
            for step in steps:
                story.append(f"from call {len(recorder.moments)}: {step}")
                session.perform(step)
            session.shard.close()
            ledger.acknowledge()
        except Exception as error:
            # The workload failed without any crash.
            self._fail(name, error, story)
            return
        recorder("end", "")
        self._cut_all(recorder, name, story)

    @property
    def _is_over(self) -> bool:
        return self.histories >= self.histories_max or len(self.failures) >= self.failures_max

    def _session(self, disk: SimulatedDisk, ledger: Ledger, name: str) -> Session:
        return new_session(self._setup, disk, ledger, name, self.mutation)

    def _cut_all(self, recorder: Recorder, name: str, story: list[str]) -> None:
        """Cut the power before every call of the workload, with every fixed variant and some random ones."""
        seen: set[tuple[int, int, int]] = set()
        variants = (*range(FIRST_DRAWN + self.drawn_variants), KILLED)
        places = [(index, variant) for index in _worth_cutting(recorder.moments) for variant in variants]
        if self._setup.has_text_index:
            # Each opening builds an index, which costs as much as fifty plain openings, so sample fewer cuts.
            random.Random(f"places {self.seed}").shuffle(places)
            self.histories_max = min(self.histories_max, _TEXT_HISTORIES)
        for index, variant in places:
            if self._is_over:
                return
            if not self.only or self.only[0].split(".")[0] == str(index):
                self._cut(recorder, index, variant, f"{name}:", story, depth=1, seen=seen)

    def _cut_some(self, recorder: Recorder, name: str, kind: str, story: list[str], *, depth: int) -> None:
        """Cut the power at a few random calls after a restart; fewer at greater depth."""
        if not recorder.moments or depth > _DEPTH_MAX:
            return
        wanted = self.only[depth - 1] if len(self.only) >= depth else None
        if wanted is not None:
            if wanted[0] == kind:
                index, variant = (int(number) for number in wanted[1:].split("."))
                self._cut(recorder, index, variant, f"{name}/{kind}", story, depth=depth, seen=set())
            return
        chance = random.Random(zlib.crc32(f"{name}{kind}".encode()))
        seen: set[tuple[int, int, int]] = set()
        for _ in range(3 if depth == 2 else 2):
            index = chance.randrange(len(recorder.moments))
            variant = chance.choice((*range(FIRST_DRAWN + 12), KILLED))
            self._cut(recorder, index, variant, f"{name}/{kind}", story, depth=depth, seen=seen)

    def _cut(
        self,
        recorder: Recorder,
        index: int,
        variant: int,
        prefix: str,
        story: list[str],
        *,
        depth: int,
        seen: set[tuple[int, int, int]],
    ) -> None:
        name = f"{prefix}{index}.{variant}"
        if self.only and name.split(":")[1].split("/")[depth - 1] != self.only[depth - 1]:
            return
        if index >= len(recorder.moments):
            raise UnknownHistory(
                f"{name}: there are {len(recorder.moments)} moments; named when the calls were others?"
            )
        moment = recorder.moments[index]
        image = moment.image.settled(variant, random.Random(zlib.crc32(name.encode())))
        if variant != KILLED:
            key = (image.fingerprint(), moment.count, moment.acknowledged)
            if key in seen:
                return  # An earlier cut already produced this disk state.
            seen.add(key)
        self.cuts += 1
        ledger = recorder.ledger.fork(moment.count, moment.acknowledged)
        around = recorder.moments[max(index - 6, 0) : index]
        told = [
            *story,
            *(f"  call {index - len(around) + i}: {m.call} {m.path}" for i, m in enumerate(around)),
            f"{'kill' if variant == KILLED else 'power cut'} before call {index} ({moment.call} {moment.path}), "
            f"way {variant}: "
            f"{moment.acknowledged} of {moment.count} operations acknowledged",
        ]
        self._start(image, ledger, name, told, depth=depth)

    def _start(self, image: Image, ledger: Ledger, name: str, story: list[str], *, depth: int) -> None:
        """Open and check the disk that a power cut left.

        Sometimes cut the power again, during the opening or after more writes.
        """
        self.histories += 1
        chance = random.Random(zlib.crc32(name.encode()) ^ 0x5EED)
        draw = chance.random()
        # Killing the process loses nothing by itself; what matters is what the next process assumes to be durable.
        share = 0.7 if name.endswith(f".{KILLED}") else 0.12
        is_followed = draw < share if not self.only else len(self.only) > depth
        disk = SimulatedDisk(image, faults=self.mutation.faults.copy())
        recorder = None
        if is_followed:
            disk.watcher = recorder = Recorder(disk, ledger.fork(ledger.count, ledger.acknowledged))
        try:
            session = self._session(disk, ledger, name)
            session.open(create=True)
            session.check_after_opening()
            if draw > 0.95:
                self._start_again(disk, session)
        except Exception as error:
            self._fail(name, error, story)
            return
        if recorder is not None:
            self._cut_some(recorder, name, "r", [*story, "opened again"], depth=depth + 1)
            self._continue_workload(disk, session, name, story, chance, depth=depth)
        if self._setup.has_text_index:
            # An open index holds files and a thread.
            disk.watcher = None
            session.shard.close()

    @staticmethod
    def _start_again(disk: SimulatedDisk, session: Session) -> None:
        """Check that opening is idempotent: restarting only the process gives the same contents."""
        again = Session(
            session.setup,
            SimulatedDisk(disk.image()),
            session.ledger.fork(session.ledger.count, session.ledger.count),
            session.clock,
        )
        again.open(create=False)
        again.check_after_opening()

    def _continue_workload(
        self,
        disk: SimulatedDisk,
        session: Session,
        name: str,
        story: list[str],
        chance: random.Random,
        *,
        depth: int,
    ) -> None:
        steps: list[Step] = draw_steps(chance, _MORE_STEPS, self._setup)
        # Record against the ledger as it is after the opening.
        recorder = Recorder(disk, session.ledger)
        disk.watcher = recorder
        told = [*story, "opened again"]
        try:
            for step in steps:
                told.append(f"from call {len(recorder.moments)}: {step}")
                session.perform(step)
            session.check_gets()
        except Exception as error:
            self._fail(f"{name}/w", error, told)
            return
        recorder("end", "")
        self._cut_some(recorder, name, "w", told, depth=depth + 1)

    def _fail(self, name: str, error: BaseException, story: list[str]) -> None:
        if len(self.failures) < self.failures_max:
            self.failures.append(Failure(name, f"{type(error).__name__}: {error}", tuple(story)))


def _worth_cutting(moments: list[Moment]) -> list[int]:
    """Return the indexes of the moments to cut at: all, except that runs of writes to one segment file are only
    sampled.
    """
    chosen = []
    for index, moment in enumerate(moments):
        around = moments[max(index - 1, 0) : index + 2]
        is_inside = len(around) == 3 and all(m.call == "write" and m.path == moment.path for m in around)
        if not is_inside or "/seg-" not in moment.path or index % 8 == 0:
            chosen.append(index)
    return chosen
