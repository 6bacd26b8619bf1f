"""Wall clocks that can be set for one process. Needs a C compiler."""
import ctypes
import math
import mmap
import pathlib

from .. import programs
from ..processes import run
from . import now
from .conditions import WrongClock

# No clock is ever wrong by more than this.
OFFSET_MAX_S = 12 * 3600


def compile_library(folder):
    """Compiles clock.c into a folder, and returns the path of the library."""
    library = folder / "clock.so"
    run([programs.installed("cc", "gcc"), "-shared", "-fPIC", "-O", "-o", library, pathlib.Path(__file__).with_suffix(".c")])
    return library


class Clock:
    """The wall clock of the programs that are started behind the command `wrapper`. It keeps its offset when they restart.

    `periods` has a `WrongClock` for each time in which the clock was wrong.
    """

    def __init__(self, library, path):
        self.wrapper = ["env", f"LD_PRELOAD={library}", f"NEMESIS_CLOCK={path}"]
        self.offset_s = 0
        self.periods = []
        path.write_bytes(bytes(8))
        with open(path, "r+b") as file:
            # One store changes all eight bytes, so that no process reads half of an offset.
            self._offset_ns = ctypes.c_int64.from_buffer(mmap.mmap(file.fileno(), 8))

    def set(self, offset_s):
        """Lets the clock be ahead by `offset_s`, or behind if that is negative. 0 corrects the clock."""
        before = now()
        self._offset_ns.value = round(offset_s * 1e9)
        if self.offset_s:
            self.periods[-1] = self.periods[-1]._replace(end=now())
        if offset_s:
            self.periods.append(WrongClock(before, math.inf, offset_s))
        self.offset_s = offset_s
