"""Forwards the records of `logging` to the client's handlers, in place of this process's."""

import logging
import pickle
from threading import get_native_id

from . import frames

_PLAIN = (str, int, float, bool, type(None))


def describe_loggers():
    """The settings of this process, for `replace_handlers`."""
    return logging.root.manager.disable, {
        name: (logger.level, logger.propagate, _has_handler(logger))
        for name, logger in _loggers().items()
    }


def replace_handlers(settings, send):
    disabled, loggers = settings
    logging.disable(disabled)
    forwarded = {name for name, logger in _loggers().items() if _has_handler(logger)}
    for name, (level, propagates, has_handler) in loggers.items():
        if level or has_handler or not propagates:
            logger = logging.getLogger(name)
            logger.setLevel(level)
            logger.propagate = propagates
        if has_handler:
            forwarded.add(name)

    for name in forwarded:
        logger = logging.getLogger(name)
        for handler in list(logger.handlers):
            logger.removeHandler(handler)
            handler.close()
        logger.addHandler(_Forwarder(name, send))


def handle(body):
    """Passes a forwarded record to the handlers that would have got it in this process."""
    name, fields = pickle.loads(body)
    record = logging.makeLogRecord(fields)
    for handler in logging.getLogger(name).handlers:
        if record.levelno >= handler.level:
            handler.handle(record)


def _loggers():
    loggers = {"": logging.root, **logging.root.manager.loggerDict}
    return {name: it for name, it in loggers.items() if isinstance(it, logging.Logger)}


def _has_handler(logger):
    return any(not isinstance(handler, logging.NullHandler) for handler in logger.handlers)


class _Forwarder(logging.Handler):
    def __init__(self, logger_name, send):
        super().__init__()
        self.logger_name, self.send = logger_name, send

    def emit(self, record):
        try:
            fields = {**vars(record), "msg": record.getMessage(), "args": None, "exc_info": None}
            if record.exc_info:
                fields["exc_text"] = logging.Formatter().formatException(record.exc_info)
            plain = {name: it if type(it) in _PLAIN else str(it) for name, it in fields.items()}

            content = pickle.dumps((self.logger_name, plain))
            for offset in range(0, len(content), frames.PIECE_SIZE):
                piece = content[offset : offset + frames.PIECE_SIZE]
                is_last = offset + len(piece) == len(content)
                self.send(frames.LOG, frames.LOG_HEADER.pack(get_native_id(), is_last), piece)
        except Exception:
            self.handleError(record)
