"""Makes this process resemble the client's program, loads its calls, and pickles their results."""

import enum
import functools
import gc
import importlib
import io
import itertools
import mmap
import operator
import os
import pickle
import sys
import traceback
import types

from . import frames

_ATOMS = (type(None), bool, int, float, str, bytes)
# The classes of random number generators, by module.
_GENERATORS = {
    "random": ["Random"],
    "numpy.random": ["Generator", "RandomState", "BitGenerator"],
    "torch": ["Generator"],
}
# The members of a class that are not user data: by the start of their names, and by type.
_HIDDEN = ("__", "_abc_")
_METHODS = (types.FunctionType, classmethod, staticmethod, property)
_TRACEBACKS_MAX = 3
# The number of objects in one global among which a generator is searched.
_SEARCHED_MAX = 200


def mapped_input(name):
    """A private mapping of one of our inputs. Only the pages that are used are fetched."""
    with open(os.path.join(os.environ["ZG_INPUT_DIR"], frames.DIRECTORY, name), "rb") as file:
        return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY)


class CallResult:
    """Stands for the result of a call in the process that loads the pickle."""

    def __init__(self, function, *arguments):
        self.reduced = function, arguments

    def __reduce__(self):
        return self.reduced

    def __call__(self):
        """Lets it stand for the function of another reduction, which must be callable."""


class ClientProgram:
    """`read_blob` returns the bytes of a blob by its name, and `warn` takes a line for the user."""

    def __init__(self, setup, read_blob, warn):
        if setup["version"] != tuple(sys.version_info[:2]):
            sys.exit(
                "the worker runs Python {}.{}, but the calls are from Python {}.{}. "
                "Choose it with python=PATH".format(*sys.version_info[:2], *setup["version"])
            )

        self.setup, self.read_blob, self.warn = setup, read_blob, warn
        self.main = sys.modules["__main__"] = types.ModuleType("__main__")
        # The variables that belong to this process, whatever a function brings.
        self.kept = set()
        # The simple values that variables had when they last came from the client.
        self.sent = {}
        # The last function that calls share, and its pickle.
        self.function = self.function_pickle = None
        # The ids of the classes that this process has defined and returned.
        self.own_classes = set()
        self.failure_count, self.first_failure, self.call_count = 0, None, 0
        self.resemble_client()

    def resemble_client(self):
        sys.argv, self.main.__package__ = self.setup["argv"], self.setup["package"]
        os.umask(self.setup["umask"])

        first = [self.moved(path) for path, is_first in self.setup["path"] if is_first]
        last = [self.moved(path) for path, is_first in self.setup["path"] if not is_first]
        # The first entry has our own code.
        sys.path[1:] = first + [path for path in sys.path[1:] if path and path not in first] + last

        # A process that `multiprocessing` spawns imports this file.
        if self.setup["script"] and os.path.exists(self.moved(self.setup["script"])):
            self.main.__file__ = self.moved(self.setup["script"])

    def moved(self, path):
        """Translates a client path, because the project directory may be elsewhere here."""
        mirror = os.path.join(os.path.dirname(os.environ["ZG_OUTPUT_DIR"]), "view")
        is_copy = os.getcwd().startswith(os.path.realpath(mirror) + "/")
        if is_copy and os.path.exists(mirror + path):
            return mirror + path

        project_dir = self.setup["project_dir"].rstrip("/") + "/"
        if not (path + "/").startswith(project_dir):
            return path
        return os.path.join(os.getcwd(), path[len(project_dir) :]).rstrip("/")

    def import_script(self):
        if not self.setup["imports_script"] or not hasattr(self.main, "__file__"):
            return
        from cloudpickle import cloudpickle

        self.main.__name__, sys.modules["__mp_main__"] = "__mp_main__", self.main
        try:
            with open(self.main.__file__, "rb") as file:
                exec(compile(file.read(), self.main.__file__, "exec"), vars(self.main))
        except (Exception, SystemExit) as error:
            self.warn(f"part of the script's setup fails on the workers, and is skipped: {error!r}")
        self.main.__name__ = "__main__"

        for name, number in self.setup["classes"].items():
            if getattr(getattr(self.main, name, None), "__module__", None) == "__mp_main__":
                cloudpickle._lookup_class_or_track(number, getattr(self.main, name))
        for name, value in self.variables().items():
            self.sent[name] = _simple_value(value)
            if _is_generator(value):
                self.kept.add(name)

        # With the seed of the script, all processes would draw the same numbers.
        for name in ("random", "numpy.random"):
            if name in sys.modules:
                sys.modules[name].seed()

    def initialize(self):
        if not self.setup["initializer"]:
            return

        before = self.variables()
        initializer, arguments = self.load(self.setup["initializer"])
        brought = self.variables()
        initializer(*arguments)

        for name, value in self.variables().items():
            # All attributes of a class are pickled with it.
            earlier = brought if "." in name else before
            if earlier.get(name, earlier) is not value:
                self.kept.add(name)

    def variables(self):
        """The globals of the script, and the data of its classes by names like `Model.weights`."""
        found = dict(vars(self.main))
        for name, value in vars(self.main).items():
            if _has_own_data(value):
                for attribute, member in vars(value).items():
                    if not attribute.startswith(_HIDDEN) and not isinstance(member, _METHODS):
                        found[f"{name}.{attribute}"] = member
        return found

    def load(self, pickled):
        parts, buffers = pickled
        content = b"".join([self.read_blob(it) if isinstance(it, str) else it for it in parts])
        # Only a function that is pickled by value brings globals.
        if not buffers and len(content) < frames.PIECE_SIZE and b"cloudpickle" not in content:
            return pickle.loads(content)

        before = self.variables()
        try:
            loaded = pickle.loads(content, buffers=map(self.read_blob, buffers))
        finally:
            self.keep_globals(before)

        if isinstance(loaded, types.FunctionType) and _has_generator(loaded):
            self.warn_of_generator(f"the defaults of '{loaded.__name__}' is sent with it")
        return loaded

    def keep_globals(self, before):
        """Restores this process's own globals after a function has overwritten them."""
        for name, value in self.variables().items():
            if before.get(name, before) is value:
                continue

            # A call may have replaced `MODEL = None`, which the client has not changed.
            simple = _simple_value(value)
            is_unchanged = simple is not None and self.sent.get(name) == simple
            self.sent[name] = simple
            if name in before and (is_unchanged or name in self.kept):
                owner, _, attribute = name.rpartition(".")
                setattr(vars(self.main).get(owner, self.main), attribute, before[name])
            elif _has_generator(value):
                self.warn_of_generator(f"'{name}' is sent as a global")

    def warn_of_generator(self, how):
        self.warn(
            f"the random number generator in {how}, so each process draws the same numbers "
            "from it. Pass a seed to each call"
        )

    def load_call(self, callable_pickles, arguments):
        """Returns the function of a call with its arguments. See `call.pickled_callable`."""
        self.call_count += 1
        function_pickle, is_shared, bound = callable_pickles
        if function_pickle != self.function_pickle or not is_shared:
            self.function_pickle = None
            self.function = self.load(function_pickle)
            self.function_pickle = function_pickle
            self.publish(self.function)

        positional, named = self.load(arguments)
        if bound:
            first, defaults = self.load(bound)
            positional, named = (*first, *positional), {**defaults, **named}
        for value in (*positional, *named.values()):
            if type(value) not in _ATOMS:
                self.publish(value)
        return self.function, positional, named

    def publish(self, value):
        """Names a function or class of the script, so that `multiprocessing` can pickle it."""
        named = value if isinstance(value, (type, types.FunctionType)) else type(value)
        if (
            named.__module__ == "__main__"
            and named.__qualname__.isidentifier()
            and named.__qualname__ not in self.kept
        ):
            setattr(self.main, named.__qualname__, named)

    def dumps(self, value):
        if type(value) in _ATOMS:
            return pickle.dumps(value)

        file = io.BytesIO()
        _pickler_class()(file, self.setup["refers_to_classes"], self.own_classes).dump(value)
        return file.getvalue()

    def describe(self, error):
        """The pickle of the pickled exception, if it can be pickled, and of its traceback."""
        text = "".join(traceback.format_exception(type(error), error, error.__traceback__.tb_next))
        summary = traceback.format_exception_only(type(error), error)[-1].strip().splitlines()[0]
        self.failure_count += 1
        self.first_failure = self.first_failure or summary
        if self.failure_count <= _TRACEBACKS_MAX:
            _report(text)

        try:
            content = self.dumps(error)
        except BaseException:
            content = b""
        return pickle.dumps((content, summary, text))

    def report_failures(self):
        if self.failure_count:
            _report(f"{self.failure_count} of {self.call_count} calls failed: {self.first_failure}")


def _report(text):
    """Adds to the end of the chunk's standard error, whose last line `zg job explain` shows."""
    with open(os.environ["ZG_ERROR_FILE"], "a", errors="replace") as file:
        file.write(text.rstrip("\n") + "\n")


def _has_own_data(value):
    """True for a class of the script. The members of an enumeration cannot be assigned."""
    is_own = isinstance(value, type) and value.__module__ in ("__main__", "__mp_main__")
    return is_own and not isinstance(value, enum.EnumMeta)


def _simple_value(value):
    """What identifies a number, a text or an empty container. `None` for any other value."""
    if type(value) in _ATOMS:
        return type(value), value
    if type(value) in (dict, list, set) and not value:
        return type(value), None
    return None


def _has_generator(value):
    """Searches containers, attributes and default arguments, the nearest first."""
    found = [value]
    for item in found:
        if type(item) in _ATOMS:
            continue
        if _is_generator(item):
            return True
        found += itertools.islice(_parts(item), _SEARCHED_MAX - len(found))
    return False


def _parts(value):
    if isinstance(value, dict):
        return dict.values(value)
    if type(value) in (list, tuple):
        return value
    if isinstance(value, types.FunctionType):
        return [value.__defaults__, value.__kwdefaults__]
    if isinstance(value, (type, types.ModuleType)):
        return []
    # This runs no code of the user, as `vars` might.
    return gc.get_referents(value)


def _is_generator(value):
    for module, names in _GENERATORS.items():
        kinds = [vars(sys.modules[module]).get(name) for name in names if module in sys.modules]
        if isinstance(value, tuple(filter(None, kinds))):
            return type(value).__name__ != "SystemRandom"
    return False


@functools.lru_cache(maxsize=None)
def _pickler_class():
    """Calls that return only numbers and texts need not import cloudpickle."""
    from cloudpickle import CloudPickler, cloudpickle

    module = CallResult(importlib.import_module, "cloudpickle.cloudpickle")
    client_classes = CallResult(getattr, module, "_DYNAMIC_CLASS_TRACKER_BY_ID")

    class ResultPickler(CloudPickler):
        def __init__(self, file, refers_to_classes, own_classes):
            super().__init__(file)
            self.refers_to_classes, self.own_classes = refers_to_classes, own_classes

        def reducer_override(self, value):
            if not isinstance(value, type) or not self.refers_to_classes:
                return super().reducer_override(value)

            # By value, a class of the client would get copies of its own methods.
            number = cloudpickle._DYNAMIC_CLASS_TRACKER_BY_CLASS.get(value)
            if number is not None and number not in self.own_classes:
                return operator.getitem, (client_classes, number)

            reduced = super().reducer_override(value)
            self.own_classes.add(cloudpickle._DYNAMIC_CLASS_TRACKER_BY_CLASS.get(value))
            return reduced

    return ResultPickler
