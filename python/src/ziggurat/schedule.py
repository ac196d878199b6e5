"""Decides which process gets which calls. No I/O and no clock.

A call of unknown length goes to an idle process. Short calls are queued ahead, so that a process
does not wait for the network between them. If one turns out to be slow, it returns the rest.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass, field
from typing import Optional

from .call import Call, Kind

# Seconds of work that a process has queued, unless the network needs more.
_QUEUED_SECONDS = 0.1
_ROUND_TRIPS = 3
# Limits on the calls that a process has, and on the bytes that are sent at once.
_CALLS_MAX = 4_096
_SIZE_MAX = 4 << 20
# The overhead of a call, in seconds.
_OVERHEAD_SECONDS = 0.00005


@dataclass
class ProcessQueue:
    """The calls that a process has."""

    # By their numbers in the process, each with its expected seconds. The first one is running.
    calls: dict[int, tuple[Call, float]] = field(default_factory=dict)
    seconds: float = 0.0
    next_number: int = 0
    # Number of calls that it may still get.
    credit: float = math.inf
    # True from the return of calls until the next result.
    is_slow: bool = False

    def first(self) -> Optional[Call]:
        return next((call for call, _ in self.calls.values()), None)

    def remove(self, number: int) -> Call:
        call, seconds = self.calls.pop(number)
        is_known = self.calls and math.isfinite(seconds)
        self.seconds = (
            self.seconds - seconds if is_known else sum(s for _, s in self.calls.values())
        )
        return call


class Scheduler:
    def __init__(self) -> None:
        self.waiting: deque[Call] = deque()
        self._seconds: dict[Kind, float] = {}
        self._round_trip: Optional[float] = None

    def measured(self, kind: Kind, seconds: float) -> None:
        """Records the duration of a call. An estimate rises faster than it falls."""
        seconds += _OVERHEAD_SECONDS
        before = self._seconds.get(kind, seconds)
        self._seconds[kind] = before + (seconds - before) * (0.5 if seconds > before else 0.2)

    def measured_round_trip(self, seconds: float) -> None:
        self._round_trip = min(seconds, self._round_trip or math.inf)

    def take(self, queue: ProcessQueue, share: int) -> tuple[list[Call], list[Call]]:
        """Moves the next calls to a process, and marks them as running.

        Returns them, and the canceled ones that it has dropped.

        `share` is the most that it should have, so that no other process is idle at the end.
        """
        target = max(_QUEUED_SECONDS, _ROUND_TRIPS * (self._round_trip or 0))
        # Calls are sent in groups, because each message costs more than a short call.
        if queue.calls and (queue.is_slow or queue.seconds > target / 2):
            return [], []

        taken: list[Call] = []
        canceled: list[Call] = []
        size, count_max = 0, min(share, _CALLS_MAX)
        while self.waiting and queue.credit and len(queue.calls) < count_max and size < _SIZE_MAX:
            call = self.waiting[0]
            seconds = math.inf if call.is_suspect else self._seconds.get(call.kind, math.inf)
            if queue.calls and queue.seconds + seconds > target:
                break

            self.waiting.popleft()
            if call.future is None or not call.future._begin():
                canceled.append(call)
                continue
            queue.calls[queue.next_number] = call, seconds
            queue.next_number += 1
            queue.seconds += seconds
            queue.credit -= 1
            size += sum(len(part) for part in call.arguments.parts if isinstance(part, bytes))
            taken.append(call)
        return taken, canceled
