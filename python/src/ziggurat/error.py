"""The errors of this package."""

# Responses after which the same request can succeed a moment later.
_BUSY = (429, 502, 503, 504)


class ZigguratError(Exception):
    """A request that failed.

    `status` is the HTTP status, or 0 without a response. `code` is a stable error code.
    """

    def __init__(self, status: int, code: str, message: str, hint: str = "") -> None:
        super().__init__(f"{message}. {hint}" if hint else message)
        self.status, self.code = status, code

    def __reduce__(self) -> tuple:
        return type(self), (self.status, self.code, str(self))

    @property
    def is_temporary(self) -> bool:
        """True if the same request may succeed later."""
        return self.status == 0 or self.status in _BUSY


class CallError(Exception):
    """A call whose process ended without a result, for example because it took too long or too much
    memory, or whose files cannot be downloaded.
    """
