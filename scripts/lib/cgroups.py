"""Memory limits that the kernel enforces, as it does for a container. Needs the right to create cgroups."""
import os
import pathlib
import uuid

from . import Unavailable, wait_until

REMOVE_TIMEOUT_S = 10


class MemoryCgroup:
    """A new cgroup below that of this script. The kernel kills a process in it that takes more than `limit_bytes`.

    `wrapper` is the command that runs a program in the cgroup.
    """

    def __init__(self, limit_bytes):
        # Each line is hierarchy:controllers:group. Version 2 names no controllers.
        groups = dict(line.split(":", 2)[1:] for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines())
        if "memory" in groups:
            parent = f"/sys/fs/cgroup/memory{groups['memory']}"
            limits = {"memory.limit_in_bytes": limit_bytes, "memory.swappiness": 0}
        else:
            parent = f"/sys/fs/cgroup{groups.get('', '')}"
            limits = {"memory.max": limit_bytes, "memory.swap.max": 0}
        self._path = pathlib.Path(parent) / f"annulet-{uuid.uuid4().hex}"
        self.wrapper = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', self._path / "cgroup.procs"]
        try:
            self._path.mkdir()
            for name, value in limits.items():
                # Without O_CREAT: a folder that is not a cgroup with the memory controller must not pass for one.
                with open(os.open(self._path / name, os.O_WRONLY), "w") as file:
                    file.write(str(value))
        except OSError as error:
            self.remove()
            raise Unavailable(f"no memory cgroup can be created in {parent}; run this as root: {error}") from None

    def remove(self):
        """Removes the cgroup. Its processes must have ended."""
        wait_until(self._try_to_remove, REMOVE_TIMEOUT_S)

    def _try_to_remove(self):
        try:
            self._path.rmdir()
        except OSError:
            return not self._path.exists()
        return True
