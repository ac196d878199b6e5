"""Shows how many calls have ended: as a bar in a notebook, and otherwise as a line on standard
error.
"""

from __future__ import annotations

import sys
import threading
import time
from concurrent.futures import Future
from typing import Callable, Sequence

# Seconds between updates.
_PAUSE = 0.1


def show(futures: Sequence[Future]) -> None:
    total, lock = len(futures), threading.Lock()
    draw = _in_notebook(total) if "ipykernel" in sys.modules else _on_stream(total)
    done, drawn_at = 0, 0.0

    def count(_: Future) -> None:
        nonlocal done, drawn_at
        with lock:
            done += 1
            if time.monotonic() - drawn_at > _PAUSE or done == total:
                drawn_at = time.monotonic()
                draw(done)

    for future in futures:
        future.add_done_callback(count)


def _in_notebook(total: int) -> Callable[[int], None]:
    """Another thread can update a display, even while a later cell runs."""
    from IPython.display import display

    def bar(done: int) -> dict[str, str]:
        text = f"{done:,} of {total:,} calls"
        return {
            "text/plain": text,
            "text/html": f'<progress value="{done}" max="{total}"></progress> {text}',
        }

    handle = display(bar(0), raw=True, display_id=True)
    return (lambda done: handle.update(bar(done), raw=True)) if handle else _on_stream(total)


def _on_stream(total: int) -> Callable[[int], None]:
    return lambda done: print(
        f"\r{done:,} of {total:,} calls", end="\n" * (done == total), file=sys.stderr, flush=True
    )
