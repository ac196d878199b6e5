"""Decides which calls run in the same process, and how many processes are outstanding. No I/O, no
clock.

A process for each call would cost more than a short call itself. So the first calls of a function
run alone, and later ones in batches of about a second. A process returns the rest of its batch if
the calls turn out to take longer.
"""

from __future__ import annotations

import math
from collections import deque
from typing import NamedTuple, Optional

from .call import Call, Kind

# Seconds of work in a batch, unless starting a process takes long or the cluster is large.
_SECONDS = 1.0
_SECONDS_MAX = 30.0
# Batches per second that one client can collect with ease.
_RATE_MAX = 50
# Maximum number of outstanding calls whose duration is unknown. Short calls are spread over as many
# processes.
_PROBES_MAX = 8
# Further processes must each have this many seconds of work.
_SECONDS_MIN = 0.1
# Number of waves that may be outstanding. A wave has a batch for each slot.
_WAVES_MAX = 3
_CALLS_MAX = 10_000
# Limits on the arguments of a batch in bytes, and on the stored files of a wave.
_SIZE_MAX = 32 << 20
_BLOBS_MAX = 2_000


class Batch(NamedTuple):
    calls: list[Call]
    # Seconds after which its process starts no further call.
    budget: float
    is_probe: bool


class Batcher:
    """`max_workers` limits the outstanding batches, and `calls_max` the calls in one."""

    def __init__(self, max_workers: Optional[int], calls_max: Optional[int]) -> None:
        self._max_workers, self._calls_max = max_workers or math.inf, calls_max or _CALLS_MAX
        # Seconds that a call takes, and that a process takes before its first call.
        self._seconds: dict[Kind, float] = {}
        self._start_seconds = 0.0

    def measured(self, kind: Kind, seconds: list[float], was_late: bool) -> None:
        """Takes the durations of the calls of a batch.

        An estimate rises at once, and falls slowly.
        """
        mean = max(seconds) if was_late else sum(seconds) / len(seconds)
        self._seconds[kind] = max(mean, (self._seconds.get(kind, mean) + mean) / 2, 1e-6)

    def started_in(self, seconds: float) -> None:
        self._start_seconds = (self._start_seconds + seconds) / 2

    def is_slow(self, kind: Kind) -> None:
        """Takes note that the first calls are still running. The others need not wait for them."""
        self._seconds.setdefault(kind, _SECONDS_MAX)

    def wave(self, waiting: deque[Call], outstanding: list[Batch], slots: int) -> list[Batch]:
        """Takes the next batches from `waiting`, and marks their calls as running.

        `slots` is the size of the cluster.
        """
        room = (
            min(slots, self._max_workers - len(outstanding))
            if len(outstanding) <= (_WAVES_MAX - 1) * slots
            else 0
        )
        slots = min(slots, self._max_workers)
        target = min(max(_SECONDS, 10 * self._start_seconds, slots / _RATE_MAX), _SECONDS_MAX)
        probes = sum(
            batch.is_probe and batch.calls[0].kind not in self._seconds for batch in outstanding
        )
        count, batches, blobs = len(waiting), [], set()
        while waiting and len(batches) < room and len(blobs) < _BLOBS_MAX:
            seconds = self._seconds.get(waiting[0].kind)
            if seconds is None and probes >= _PROBES_MAX and not waiting[0].future.cancelled():
                break
            # Each slot gets a share, so that none is idle at the end.
            few = min(
                math.ceil(count / min(room, _PROBES_MAX)), int(_SECONDS_MIN / (seconds or _SECONDS))
            )
            batch = self._batch(
                waiting, min(max(math.ceil(count / slots), few), self._calls_max), target, blobs
            )
            if batch.calls:
                probes += batch.is_probe
                batches.append(batch)
        return batches

    def _batch(self, waiting: deque[Call], length_max: int, target: float, blobs: set) -> Batch:
        calls: list[Call] = []
        work, size = 0.0, 0
        is_probe = waiting[0].kind not in self._seconds
        while waiting and len(calls) < length_max and size < _SIZE_MAX and len(blobs) < _BLOBS_MAX:
            call = waiting[0]
            seconds = math.inf if call.is_suspect else self._seconds.get(call.kind, math.inf)
            if calls and work + seconds > target:
                break
            waiting.popleft()
            if not call.future._begin():
                if not calls:
                    break
                continue
            calls.append(call)
            work += seconds
            size += sum(len(part) for part in call.arguments.parts if isinstance(part, bytes))
            blobs.update(call.function.blobs(), call.arguments.blobs())
        return Batch(calls, 2 * work + 0.25, is_probe)
