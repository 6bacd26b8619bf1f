"""A file system that can hang and lose power. Needs root."""
import fcntl
import os
import struct
import subprocess

from .. import Failed, Unavailable, programs, require
from ..processes import run

# The image is a sparse file.
IMAGE_BYTES = 1 << 30
# From linux/ext4.h: stops the file system at once, and writes neither data nor journal.
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2
# Keeps the file system $0 frozen until its standard input is closed.
FREEZER_SCRIPT = 'trap "" INT TERM HUP PIPE; fsfreeze --freeze "$0" || exit; echo frozen; read _; fsfreeze --unfreeze "$0"'


class Disk:
    """An ext4 file system in an image file, mounted at the folder `path`."""

    def __init__(self, path, image_bytes=IMAGE_BYTES):
        self._path = path
        self._image = path.with_suffix(".img")
        self._freezer = None
        with open(self._image, "wb") as image:
            image.truncate(image_bytes)
        run([programs.installed("mkfs.ext4", "e2fsprogs"), "-q", "-E", "lazy_journal_init=1", self._image])
        try:
            self._mount()
        except Failed as error:
            raise Unavailable(f"a loop device cannot be mounted; run this as root: {error}") from None

    def freeze(self):
        """Makes every write hang, as when a network volume stalls.

        A process that writes cannot be killed until the thaw. A helper process therefore thaws the disk even if this script is killed.
        """
        self._freezer = subprocess.Popen(["sh", "-c", FREEZER_SCRIPT, self._path], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                         start_new_session=True)
        require(self._freezer.stdout.readline() == b"frozen\n", f"fsfreeze has failed for {self._path}")

    def thaw(self):
        """Lets writes go on, if the disk is frozen."""
        if self._freezer:
            self._freezer.communicate()
            self._freezer = None

    def lose_power(self):
        """Drops all writes that were not synced. No process may have a file open."""
        folder = os.open(self._path, os.O_RDONLY)
        try:
            fcntl.ioctl(folder, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(folder)
        self.unmount()
        self._mount()

    def unmount(self):
        """Unmounts the file system. No process may have a file open."""
        run(["umount", self._path])

    def _mount(self):
        run(["mount", "--options", "loop,noinit_itable", self._image, self._path])
