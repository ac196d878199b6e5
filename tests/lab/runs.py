"""Shows which chunks of a cached job have run: each prints a random word on a line of its own."""

import re

RANDOM = "cat /proc/sys/kernel/random/uuid"
WORD = re.compile(r"[0-9a-f-]{36}\n")


class Runs:
    """Counts the chunks that run, by the words that no earlier command has printed."""

    def __init__(self, ann):
        self.ann = ann
        self.seen = set()

    def expect(self, count, line):
        """Expects that `count` chunks run. Returns the output without the random words."""
        output = self.ann.ok(line)
        words = set(WORD.findall(output))
        new = words - self.seen
        assert len(new) == count, (
            f"{line}\n{len(new)} of {len(words)} ran, not {count}\n"
            f"{self.ann.ok('zg job explain last')}"
        )
        self.seen |= words
        return WORD.sub("", output)

    def compare(self, count, line):
        """Like `expect`, and also expects the output that the line gives without `--cache`."""
        uncached = WORD.sub("", self.ann.ok(line.replace(" --cache ", " ")))
        cached = self.expect(count, line)
        assert cached == uncached, f"{line}\ncached:\n{cached}uncached:\n{uncached}"
        return cached

    def explains(self, text):
        said = self.ann.ok("zg job explain last")
        assert text in said, said
