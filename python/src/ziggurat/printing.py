"""Prints the output of a process's calls, in whole lines."""

from __future__ import annotations

import codecs
import contextlib
import sys
from typing import Optional

from .call import CallFuture

# Characters that `future.log` keeps. The job's log has all.
_LOG_LENGTH_MAX = 16 << 20


class Printer:
    def __init__(self) -> None:
        self._decoders = [codecs.getincrementaldecoder("utf-8")("replace") for _ in range(2)]
        # The incomplete line of standard output and of standard error.
        self._held = ["", ""]
        self._log: list[str] = []
        self._log_length = 0

    def add(self, number: int, content: bytes) -> None:
        """Receives bytes of the stream with the descriptor `number`."""
        text = self._decoders[number - 1].decode(content)
        if self._log_length < _LOG_LENGTH_MAX:
            self._log.append(text)
            self._log_length += len(text)

        text = self._held[number - 1] + text
        end = max(text.rfind("\n"), text.rfind("\r")) + 1
        self._held[number - 1] = text[end:]
        _write(number, text[:end])

    def flush(self, future: Optional[CallFuture]) -> None:
        """Prints incomplete lines too, and adds all new text to the log of a call."""
        if not self._log_length and not any(self._held):
            return

        for number, text in enumerate(self._held, 1):
            _write(number, text)
        if future is not None and len(future.log) < _LOG_LENGTH_MAX:
            future.log += "".join(self._log)
        self._held, self._log, self._log_length = ["", ""], [], 0


def _write(number: int, text: str) -> None:
    stream = sys.stdout if number == 1 else sys.stderr
    # The program may have closed its streams, and its results are still wanted.
    with contextlib.suppress(AttributeError, OSError, ValueError):
        if text:
            stream.write(text)
            stream.flush()
